services:
  wiki:
    volumes: ["./LocalSettings.php:/etc/mediawiki/LocalSettings.php"]
  jobs:
    volumes: ["./LocalSettings.php:/etc/mediawiki/LocalSettings.php"]
