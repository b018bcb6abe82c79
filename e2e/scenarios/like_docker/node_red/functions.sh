total() { curl -fsS localhost:1880/total | grep -o '[0-9]*]]' | tr -d ']'; }
version() { curl -fsS localhost:1880/settings | grep -o '"version":"[0-9.]*"'; }
