api() { curl -fsS "localhost:8080/mediawiki/api.php?format=json" "$@"; }
edit() { api -d action=edit -d "title=$1" --data-urlencode "text=$2" --data-urlencode 'token=+\' | grep -o '"result":"[A-Za-z]*"'; }
page() { curl -fsS "localhost:8080/mediawiki/index.php?action=raw&title=$1" && echo; }
upload() { curl -fsSL "localhost:8080/mediawiki/index.php?title=Special:FilePath/$1"; }
version() { api -d action=query -d meta=siteinfo | grep -o 'MediaWiki 1\.[0-9]*'; }
members() { api -d action=query -d list=categorymembers -d "cmtitle=Category:$1" | grep -o '"title":"[^"]*"'; }
