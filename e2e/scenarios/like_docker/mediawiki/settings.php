$wgEnableUploads = true;
$wgJobRunRate = 0;
$wgMainCacheType = CACHE_MEMCACHED;
$wgMemCachedServers = ['cache:11211'];
