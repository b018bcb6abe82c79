// SPDX-License-Identifier: MIT OR GPL-2.0-only
/*
 * Carries and checks the packets of containers in private mode. Attached to the node's end of each veth pair, and to the
 * interface that leads to other nodes (the overlay: the mesh, or VXLAN).
 *
 * - Packets between containers are redirected, so they pass neither the node's routes nor its firewall.
 * - The sender's node enforces the policy. The receiver's node may have an older table, or no daemon.
 * - Only the first packet of a TCP connection is checked, so no connection has to be remembered.
 *
 * This file is not under Mill's own licence: the kernel lends some of what it calls to programs under the GPL only.
 */
#include "flows.h"
#include "shared.h"

char LICENSE[] SEC("license") = "Dual MIT/GPL";

/* The mark that the node's nftables table gives to replies from outside, as in nftables.rs. Without the table, none gets in. */
#define REPLY_MARK 0x6d696c6c

#define VXLAN_ID 1

/* The largest packets of containers, as in mesh.rs and network/mod.rs. */
enum { MESH_MTU = 1420, VXLAN_MTU = 1400 };

enum { MAY_LEAVE_CLUSTER = 1, MAY_ASK_METADATA = 2, HAS_IPV6 = 4, IS_SEALED = 16 };

/* A container's IPv6 address is fd6d:696c:6c00::/96 and its IPv4 address, as in links.rs. */
#define IPV6_PREFIX_0 0xfd6d696c
#define IPV6_PREFIX_1 0x6c000000

/* By the addresses of this node's containers. */
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 4096);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, __be32);
	__type(value, __u32);
} permissions SEC(".maps");

/* For VXLAN: the addresses of the other nodes, by their subnets. */
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 4096);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, __be32);
	__type(value, __be32);
} nodes SEC(".maps");

INLINE int is_in_own_subnet(const struct network *net, __be32 address)
{
	return !((address ^ net->gateway) & SUBNET_MASK);
}

INLINE const struct caller *owner_of(__be32 address)
{
	struct member *member = bpf_map_lookup_elem(&members, &address);
	return member ? &member->name : 0;
}

/* Whether the sender may ask only the name server, and the containers of its own project. */
INLINE int is_sealed(const struct packet *p)
{
	__u32 *own = bpf_map_lookup_elem(&permissions, &p->ip.source);
	return own && (*own & IS_SEALED);
}

/* Whether a packet could begin an exchange. Others are of no use to a receiver that hasn't asked for them. */
INLINE int may_be_request(const struct packet *p)
{
	if (p->ip.protocol == IPPROTO_TCP)
		return opens_connection(p);
	return p->ip.protocol == IPPROTO_ICMP ? is_echo_request(p) : !is_later_fragment(p);
}

/* Whether a container's request may reach a closed service. */
INLINE int admit(const struct packet *p, __u64 service)
{
	const struct caller *caller = owner_of(p->ip.source);
	if (allows(service, caller))
		return 1;
	struct flow replies = flow_of(p, REPLIES);
	if (p->ip.protocol == IPPROTO_UDP && recall(&replies))
		return 1;
	count_refusal(service, caller);
	return 0;
}

INLINE int may_reach_container(const struct packet *p)
{
	if (!may_be_request(p))
		return 1;
	struct member *member = bpf_map_lookup_elem(&members, &p->ip.destination);
	if (member && is_sealed(p)) {
		const struct caller *sender = owner_of(p->ip.source);
		if (!sender || sender->project != member->name.project)
			return 0;
	}
	if (member)
		return member->is_open || admit(p, member->name.workload);
	/* This node may not know of a new container that has asked. */
	struct flow replies = flow_of(p, REPLIES);
	return p->ip.protocol == IPPROTO_UDP && recall(&replies);
}

/* Lets a container answer a datagram of one that it may not reach otherwise. */
INLINE void expect_replies(const struct packet *p)
{
	if (p->ip.protocol != IPPROTO_UDP || is_later_fragment(p))
		return;
	struct member *sender = bpf_map_lookup_elem(&members, &p->ip.source);
	if (sender && (sender->is_open || allows(sender->name.workload, owner_of(p->ip.destination))))
		return;
	struct flow replies = reply_flow_of(p, REPLIES);
	remember(&replies, 0, 0);
}

INLINE int may_reach_other_node(const struct packet *p)
{
	if (!has_ports(p))
		return p->ip.protocol == IPPROTO_ICMP;
	if (is_node_port(ntohs(p->transport.destination), p->ip.protocol))
		return 1;

	struct flow replies = flow_of(p, REPLIES);

	return p->ip.protocol == IPPROTO_UDP && recall(&replies);
}

/* Whether a container may send a packet to an address that isn't a container's. */
INLINE int may_reach_host(const struct network *net, const struct packet *p)
{
	__be32 to = p->ip.destination;
	__u32 *own = bpf_map_lookup_elem(&permissions, &p->ip.source);
	/* Multicast, reserved and broadcast addresses. */
	if (!own || ntohl(to) >> 29 == 7)
		return 0;
	if (!(*own & MAY_LEAVE_CLUSTER) && to != net->node && !is_in_range(net, to) && !is_in_mesh(net, to))
		return 0;
	if (!may_be_request(p))
		return 1;
	if (*own & IS_SEALED)
		return to == net->node && has_ports(p) && ntohs(p->transport.destination) == net->name_server_port;
	if (is_other_node(net, to) && !may_reach_other_node(p))
		return 0;

	struct replica_port port = { { 0, 0, htonl(0xffff), to }, ntohs(p->transport.destination), p->ip.protocol, 0 };
	if (!(*own & MAY_ASK_METADATA) && !(has_ports(p) && port.port == DNS) && bpf_map_lookup_elem(&metadata, port.at))
		return 0;
	__u64 *service = has_ports(p) ? bpf_map_lookup_elem(&closed, &port) : 0;
	return !service || admit(p, *service);
}

/* Answers a container as a closed port does, so that it doesn't wait. */
INLINE int refuse(struct __sk_buff *skb, const struct packet *p)
{
	return turn_into_reset(skb, p) ? TC_ACT_SHOT : bpf_redirect_peer(skb->ifindex, 0);
}

/* Answers a packet for a service address that has no replica to go to, such as that of `ping`. */
INLINE int answer_for_service(struct __sk_buff *skb, const struct packet *p, __u32 replicas)
{
	if (!is_echo_request(p))
		return refuse(skb, p);
	return !replicas || turn_into_echo_reply(skb, p) ? TC_ACT_SHOT : bpf_redirect_peer(skb->ifindex, 0);
}

INLINE int send_to_other_node(struct __sk_buff *skb, const struct network *net, const struct packet *p)
{
	struct bpf_fib_lookup route = { .family = AF_INET, .tot_len = segment_size(skb, p), .ifindex = skb->ifindex };
	/* The kernel reassembles a datagram before it routes it, so it must get all fragments or none. */
	if (p->ip.fragment & htons(MORE_FRAGMENTS | FRAGMENT_OFFSET))
		route.tot_len = net->mesh_mask ? MESH_MTU : VXLAN_MTU;
	route.source[0] = p->ip.source;
	route.destination[0] = p->ip.destination;
	/* On a narrow path, the kernel fragments the packet or tells its sender. */
	if (bpf_fib_lookup(skb, &route, sizeof(route), 0) == BPF_FIB_LKUP_RET_FRAG_NEEDED)
		return TC_ACT_OK;
	return net->overlay ? bpf_redirect(net->overlay, 0) : TC_ACT_SHOT;
}

/* Chooses by the source port, so that all datagrams of a flow reach the same replica. */
INLINE int choose_replica(const struct packet *p, struct flow_end *chosen)
{
	struct replica_key key = { .service = p->ip.destination, .port = ntohs(p->transport.destination), .protocol = p->ip.protocol };
	struct replica *count = bpf_map_lookup_elem(&services, &key);
	if (!count) {
		key.port = 0;
		count = bpf_map_lookup_elem(&services, &key);
	}
	if (!count || !count->port)
		return -1;
	key.number = 1 + ntohs(p->transport.source) % count->port;
	struct replica *replica = bpf_map_lookup_elem(&services, &key);
	if (!replica)
		return -1;
	chosen->address = replica->address;
	chosen->port = replica->port ? htons(replica->port) : p->transport.destination;
	return 0;
}

/* Readdresses a packet that a container has routed to a service address, as a VPN server does. Sockets choose their replica earlier. */
INLINE int address_to_replica(struct __sk_buff *skb, const struct network *net, struct packet *p)
{
	struct flow asked = flow_of(p, TO_SERVICE);
	int is_connection = p->ip.protocol == IPPROTO_TCP;
	struct flow_end replica = {};
	struct flow_end *known = is_connection && !opens_connection(p) ? recall(&asked) : 0;
	if (known) {
		replica.address = known->address;
		replica.port = known->port;
	} else if (choose_replica(p, &replica)) {
		return -1;
	}
	if (!is_container(net, replica.address) || set_destination(skb, p, replica.address, replica.port))
		return -1;

	if (is_connection)
		remember(&asked, replica.address, replica.port);
	struct flow replies = reply_flow_of(p, FROM_REPLICA);
	remember(&replies, asked.destination, asked.destination_port);
	return 0;
}

/* The ports of a new exchange may have been those of a routed one before. */
INLINE void forget_service(const struct packet *p)
{
	struct flow replies = reply_flow_of(p, FROM_REPLICA);
	if (has_ports(p) && may_be_request(p) && bpf_map_lookup_elem(&flows, &replies))
		bpf_map_delete_elem(&flows, &replies);
}

/* Gives a replica's reply the service address that the request was routed to. */
INLINE int show_service(struct __sk_buff *skb, struct packet *p)
{
	struct flow replies = flow_of(p, FROM_REPLICA);
	struct flow_end *service = has_ports(p) && !opens_connection(p) ? recall(&replies) : 0;
	return service ? set_source(skb, p, service->address, service->port) : 0;
}

INLINE int send_to_container(struct __sk_buff *skb, const struct network *net, struct packet *p)
{
	if (!may_reach_container(p))
		return refuse(skb, p);
	if (!is_in_own_subnet(net, p->ip.destination))
		return send_to_other_node(skb, net, p);
	__u32 interface = interface_of(p->ip.destination);
	if (!interface)
		return refuse(skb, p);
	expect_replies(p);
	return show_service(skb, p) ? TC_ACT_SHOT : bpf_redirect_peer(interface, 0);
}

INLINE int send_to_host(struct __sk_buff *skb, const struct network *net, const struct packet *p)
{
	if (is_other_node(net, p->ip.destination))
		return send_to_other_node(skb, net, p);
	return TC_ACT_OK;
}

/* Whether containers reach a port of the node's address at the gateway. */
INLINE int is_behind_gateway(const struct network *net, __be16 port)
{
	__u32 number = ntohs(port);
	return number == net->name_server_port ||
	       (is_loopback4(net->node) && number >= MAPPED_PORTS_FIRST && number <= MAPPED_PORTS_LAST);
}

INLINE int send_behind_gateway(struct __sk_buff *skb, const struct network *net, struct packet *p)
{
	if (may_be_request(p) && is_sealed(p) && ntohs(p->transport.destination) != net->name_server_port)
		return refuse(skb, p);
	struct replica_port port = { { 0, 0, htonl(0xffff), net->node }, ntohs(p->transport.destination), p->ip.protocol, 0 };
	__u64 *service = may_be_request(p) ? bpf_map_lookup_elem(&closed, &port) : 0;
	if (service && !admit(p, *service))
		return refuse(skb, p);
	return set_destination(skb, p, net->node, p->transport.destination) ? TC_ACT_SHOT : TC_ACT_OK;
}

INLINE int is_same_network6(const __be32 *address, const __be32 *other)
{
	return address[0] == other[0] && address[1] == other[1];
}

/* Whether a container may send an IPv6 packet. It is only for the way out, so no policy has to know about it. */
INLINE int may_send_ipv6(struct __sk_buff *skb)
{
	const __be32 containers[2] = { htonl(IPV6_PREFIX_0), htonl(IPV6_PREFIX_1) };
	struct {
		__be32 from[4], to[4];
	} ends;
	if (bpf_skb_load_bytes(skb, ETHERNET_BYTES + IPV6_SOURCE, &ends, sizeof(ends)))
		return 0;
	if (!is_same_network6(ends.from, containers) || ends.from[2] || interface_of(ends.from[3]) != skb->ifindex)
		return 0;
	__u32 *own = bpf_map_lookup_elem(&permissions, &ends.from[3]);
	if (!own || !(*own & HAS_IPV6) || (!(*own & MAY_ASK_METADATA) && bpf_map_lookup_elem(&metadata, ends.to)))
		return 0;

	/* Loopback, mapped, link-local and multicast addresses, and those at which other containers listen. */
	if (!ends.to[0] || ntohl(ends.to[0]) >> 24 >= 0xfe || is_same_network6(ends.to, containers))
		return 0;
	__u32 only = 0;
	struct node *here = bpf_map_lookup_elem(&node, &only);
	return here && !is_same_network6(ends.to, here->net) && !is_same_network6(ends.to, here->v6);
}

SEC("classifier")
int from_container(struct __sk_buff *skb)
{
	if (skb->protocol == htons(ETH_P_IPV6))
		return may_send_ipv6(skb) ? TC_ACT_OK : TC_ACT_SHOT;

	struct network *net = the_network();
	struct packet p = {};
	/* Only the ingress may send an option. */
	if (!net || !net->gateway || parse(skb, ETHERNET_BYTES, &p) || p.transport_at != ETHERNET_BYTES + IP_BYTES ||
	    interface_of(p.ip.source) != skb->ifindex)
		return TC_ACT_SHOT;
	/* The interface may be set to route such packets, for send_behind_gateway alone. */
	if (is_loopback4(p.ip.destination))
		return TC_ACT_SHOT;
	if (is_container(net, p.ip.destination)) {
		forget_service(&p);
		return send_to_container(skb, net, &p);
	}

	struct flow_end *ingress = is_in_range(net, p.ip.destination) ? 0 : ingress_of(&p);
	if (ingress) {
		/* The container wouldn't recognise the packet in an ICMP error about its size. */
		if (set_destination(skb, &p, ingress->address, ingress->port) || allow_fragmentation(skb, &p))
			return TC_ACT_SHOT;
		return send_to_host(skb, net, &p);
	}
	if (p.ip.destination == net->gateway && has_ports(&p) && is_behind_gateway(net, p.transport.destination))
		return send_behind_gateway(skb, net, &p);
	struct replica_key any_port = { .service = p.ip.destination, .protocol = IPPROTO_TCP };
	struct replica *count = bpf_map_lookup_elem(&services, &any_port);
	if (count && has_ports(&p) && !address_to_replica(skb, net, &p))
		return send_to_container(skb, net, &p);
	if (count)
		return answer_for_service(skb, &p, count->port);
	return may_reach_host(net, &p) ? send_to_host(skb, net, &p) : refuse(skb, &p);
}

/* Sees only the packets that the node has sent or routed. */
SEC("classifier")
int to_container(struct __sk_buff *skb)
{
	if (skb->protocol == htons(ETH_P_IPV6))
		return !skb->ingress_ifindex || skb->mark == REPLY_MARK ? TC_ACT_OK : TC_ACT_SHOT;

	struct network *net = the_network();
	struct packet p = {};
	if (!net || parse(skb, ETHERNET_BYTES, &p))
		return TC_ACT_SHOT;
	__u32 arrived_at = skb->ingress_ifindex;
	if (arrived_at)
		return skb->mark == REPLY_MARK || bpf_map_lookup_elem(&bridges, &arrived_at) ? TC_ACT_OK : TC_ACT_SHOT;
	if (p.ip.source == net->node && has_ports(&p) && is_behind_gateway(net, p.transport.source))
		return set_source(skb, &p, net->gateway, p.transport.source) ? TC_ACT_SHOT : TC_ACT_OK;
	return show_client(skb, &p) ? TC_ACT_SHOT : TC_ACT_OK;
}

/* Writes an Ethernet header. VXLAN devices accept the address that links.rs gives them, from any other. */
INLINE int write_ethernet(struct __sk_buff *skb)
{
	__u8 header[ETHERNET_BYTES] = { 2, 'm', 0, 0, 0, 1, 2, 'm', 0, 0, 0, 2, ETH_P_IP >> 8, ETH_P_IP & 0xff };
	return bpf_skb_store_bytes(skb, 0, header, sizeof(header), 0);
}

INLINE int receive(struct __sk_buff *skb, const struct network *net, struct packet *p)
{
	if (!is_container(net, p->ip.destination))
		return TC_ACT_OK;
	__u32 interface = interface_of(p->ip.destination);
	if (!interface)
		return turn_into_reset(skb, p) ? TC_ACT_SHOT : bpf_redirect(skb->ifindex, 0);
	/* The replies to a client of the ingress have a flow of their own. */
	if (p->transport_at == p->ip_at + IP_BYTES)
		expect_replies(p);
	if (is_container(net, p->ip.source) ? show_service(skb, p) : show_client(skb, p))
		return TC_ACT_SHOT;
	if (!p->ip_at && (bpf_skb_change_head(skb, ETHERNET_BYTES, 0) || write_ethernet(skb)))
		return TC_ACT_SHOT;
	return bpf_redirect_peer(interface, 0);
}

/* WireGuard has checked the source. Its packets have no Ethernet header. */
SEC("classifier")
int from_mesh(struct __sk_buff *skb)
{
	struct network *net = the_network();
	struct packet p = {};
	return !net || parse(skb, 0, &p) ? TC_ACT_OK : receive(skb, net, &p);
}

INLINE __be32 node_of(__be32 address)
{
	__be32 subnet = address & SUBNET_MASK;
	__be32 *node = bpf_map_lookup_elem(&nodes, &subnet);
	return node ? *node : 0;
}

SEC("classifier")
int from_vxlan(struct __sk_buff *skb)
{
	struct network *net = the_network();
	struct packet p = {};
	struct bpf_tunnel_key key = {};
	if (!net || parse(skb, ETHERNET_BYTES, &p) || bpf_skb_get_tunnel_key(skb, &key, sizeof(key), 0))
		return TC_ACT_SHOT;
	__be32 sender = node_of(p.ip.source);
	if (!sender || sender != htonl(key.remote_ipv4) || !is_in_own_subnet(net, p.ip.destination))
		return TC_ACT_SHOT;
	return receive(skb, net, &p);
}

SEC("classifier")
int to_vxlan(struct __sk_buff *skb)
{
	struct packet p = {};
	if (parse(skb, ETHERNET_BYTES, &p))
		return TC_ACT_SHOT;
	struct bpf_tunnel_key key = { .tunnel_id = VXLAN_ID, .remote_ipv4 = ntohl(node_of(p.ip.destination)), .tunnel_ttl = 64 };
	if (!key.remote_ipv4 || write_ethernet(skb) || bpf_skb_set_tunnel_key(skb, &key, sizeof(key), 0))
		return TC_ACT_SHOT;
	return TC_ACT_OK;
}
