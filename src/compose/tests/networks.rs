//! Tests the conversion of network modes, networks and ports.

use super::Project;

const FILE: &str = "name: shop
x-mill: {network: private}
services:
  proxy:
    image: a
    container_name: shop.example.com
    ports: ['80:80', '443:8443']
    networks: {default: , edge: , back: {aliases: [www, Web.internal]}}
    dns: 1.1.1.1
    dns_opt: [use-vc]
    sysctls: {net.core.somaxconn: 1024}
  db: {image: b, networks: [back, named], deploy: {endpoint_mode: dnsrr}}
  plain: {image: b}
  turn: {image: b, ports: ['10000-10999:20000-20999/udp', '192.0.2.1:53:53', '[2001:db8::1]:53:53', '81-82:81-82']}
  alone: {image: b, network_mode: none, ports: ['81:81']}
  hub: {image: b, network_mode: host, ports: ['8123:8123']}
  beside: {image: b, network_mode: 'container:shop.example.com'}
  chained: {image: b, network_mode: 'service:beside'}
  old: {image: b, x-mill: {network: mapped}}
networks:
  back: {internal: true, name: shop_back}
  edge: {external: true}
  named: {name: Metrics}
";

#[test]
fn private_mode_honours_networks_and_publishes_the_web_ports() {
    let project = Project::new(FILE);
    assert_eq!(project.findings().diagnostics.list, []);
    super::golden("golden/networks.kdl", &project.config().source);
}

#[test]
fn top_level_extension_may_hold_anchors_but_no_unknown_mode() {
    let with =
        |extension: &str| Project::new(&format!("x-mill: {extension}\nservices: {{web: {{image: a}}}}"));
    assert!(!with("&common {cpu: 1}").config().source.contains("network"));
    assert!(format!("{:?}", with("{network: privat}").findings()).contains("`network` can't be"));
}
