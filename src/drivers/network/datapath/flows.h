// SPDX-License-Identifier: MIT OR GPL-2.0-only
/*
 * Remembers flows of packets, and shows containers the addresses of the clients of their published ports.
 *
 * The ingress connects from an address of its node, and names the client in an IP option of each packet. The replica's node puts
 * that into the source, and restores the ingress' address in the replies. Each packet renews both entries, so a connection
 * survives their eviction.
 *
 * A client may use one source port for connections to several nodes or published ports, which lead to the same port of a replica.
 * The replica must tell them apart, so it sees another port for all but the first.
 */
#ifndef MILL_FLOWS_H
#define MILL_FLOWS_H

#include "packet.h"

/* The option's type and length, as client_address.rs writes them. The type is for experiments (RFC 4727), and copied to fragments. */
enum { CLIENT_OPTION = 158, CLIENT_OPTION_BYTES = 8 };

/* A UDP flow ends after this time without a packet, like one of the ingress (`udp_client_idle`). */
#define IDLE_SECONDS 120

/* Ports that are tried for a connection, and the distance between them. A prime spreads them over the range. */
enum { PORT_ATTEMPTS = 8, PORT_STEP = 7919, FIRST_PORT = 1024 };

enum side { INGRESS, CONTAINER };

struct client_option {
	__u8 type, length;
	__be16 port;
	__be32 address;
};

enum {
	FROM_INGRESS = 1, /* the value is the client */
	TO_CLIENT = 2, /* the value is the ingress */
	FRAGMENTS = 3, /* of one datagram to a client, with its id as the source port; the value is the ingress */
	REPLIES = 4, /* datagrams to a container that the sender may not reach otherwise */
	TO_SERVICE = 5, /* a connection that a container has routed to a service address; the value is the replica */
	FROM_REPLICA = 6, /* the replies to such a connection or datagram; the value is the service */
};

struct flow {
	__be32 source, destination;
	__be16 source_port, destination_port;
	__u16 protocol, kind;
};

struct flow_end {
	__be32 address;
	__be16 port;
	__u8 has_closed[2]; /* by side, in the TO_CLIENT entry of a connection */
	__u32 used_at; /* in seconds; 0 for TCP */
};

/* A connection to a published port has two entries. The oldest are forgotten. */
struct {
	__uint(type, BPF_MAP_TYPE_LRU_HASH);
	__uint(max_entries, 131072);
	__type(key, struct flow);
	__type(value, struct flow_end);
} flows SEC(".maps");

INLINE struct flow flow_of(const struct packet *p, __u16 kind)
{
	return (struct flow){ p->ip.source, p->ip.destination, p->transport.source, p->transport.destination, p->ip.protocol, kind };
}

INLINE struct flow reply_flow_of(const struct packet *p, __u16 kind)
{
	return (struct flow){ p->ip.destination, p->ip.source, p->transport.destination, p->transport.source, p->ip.protocol, kind };
}

INLINE __u32 time_of(const struct flow *flow)
{
	return flow->protocol == IPPROTO_TCP ? 0 : bpf_ktime_get_ns() / 1000000000;
}

INLINE void remember(const struct flow *flow, __be32 address, __be16 port)
{
	struct flow_end end = { address, port, {}, time_of(flow) };
	struct flow_end *known = bpf_map_lookup_elem(&flows, flow);
	if (!known || known->address != address || known->port != port)
		bpf_map_update_elem(&flows, flow, &end, BPF_ANY);
	else if (known->used_at != end.used_at)
		known->used_at = end.used_at;
}

INLINE struct flow_end *recall(const struct flow *flow)
{
	struct flow_end *known = bpf_map_lookup_elem(&flows, flow);
	if (!known)
		return 0;
	__u32 now = time_of(flow);
	if ((__s32)(now - known->used_at) > IDLE_SECONDS)
		return 0;
	if (known->used_at != now)
		known->used_at = now;
	return known;
}

INLINE int read_client_option(struct __sk_buff *skb, const struct packet *p, struct client_option *option)
{
	return p->transport_at == p->ip_at + IP_BYTES + CLIENT_OPTION_BYTES &&
	       !bpf_skb_load_bytes(skb, p->ip_at + IP_BYTES, option, sizeof(*option)) && option->type == CLIENT_OPTION;
}

INLINE int is_sender(const struct flow_end *ingress, const struct flow *inbound)
{
	return ingress->address == inbound->source && ingress->port == inbound->source_port;
}

INLINE void note_close(struct flow_end *ingress, const struct packet *p, enum side side)
{
	if (p->ip.protocol != IPPROTO_TCP || is_later_fragment(p))
		return;
	if (p->transport.flags & TCP_RST)
		ingress->has_closed[INGRESS] = ingress->has_closed[CONTAINER] = 1;
	else if (p->transport.flags & TCP_FIN)
		ingress->has_closed[side] = 1;
}

/* Returns the source port that the container sees for a packet of a connection. */
INLINE __be16 shown_port(const struct packet *p, const struct flow *inbound, const struct client_option *client)
{
	if (!opens_connection(p)) {
		struct flow_end *known = recall(inbound);
		return known && known->address == client->address ? known->port : client->port;
	}
	struct flow outbound = reply_flow_of(p, TO_CLIENT);
	outbound.destination = client->address;
	outbound.destination_port = client->port;
	for (int attempt = 1; attempt < PORT_ATTEMPTS; attempt++) {
		struct flow_end *holder = recall(&outbound);
		if (!holder || is_sender(holder, inbound) || (holder->has_closed[INGRESS] && holder->has_closed[CONTAINER]))
			break;
		__u32 next = ntohs(outbound.destination_port) + PORT_STEP;
		outbound.destination_port = htons(FIRST_PORT + next % (65536 - FIRST_PORT));
	}
	return outbound.destination_port;
}

/* Records the way back for a TCP packet that has its client's source now. A late packet doesn't take it from a new connection. */
INLINE void track_connection(const struct packet *p, const struct flow *inbound)
{
	struct flow outbound = reply_flow_of(p, TO_CLIENT);
	struct flow_end *ingress = recall(&outbound);
	if (!ingress || opens_connection(p)) {
		struct flow_end sender = { inbound->source, inbound->source_port, {}, 0 };
		bpf_map_update_elem(&flows, &outbound, &sender, BPF_ANY);
	} else if (is_sender(ingress, inbound)) {
		note_close(ingress, p, INGRESS);
	}
}

/* Gives a packet from a node the source of the client that it is sent for, if there is one. */
INLINE int show_client(struct __sk_buff *skb, struct packet *p)
{
	struct flow inbound = flow_of(p, FROM_INGRESS);
	int is_connection = p->ip.protocol == IPPROTO_TCP && has_ports(p);
	struct client_option option = {};
	if (read_client_option(skb, p, &option)) {
		__be16 port = is_connection ? shown_port(p, &inbound, &option) : option.port;
		/* sshd and others refuse connections with IP options. Zeros end the list. */
		__be32 head = 0;
		__builtin_memcpy(&head, &option, sizeof(head));
		if (set_ip_field(skb, p, IP_BYTES, head, 0) || set_ip_field(skb, p, IP_BYTES + 4, option.address, 0) ||
		    set_source(skb, p, option.address, port))
			return -1;
		if (is_connection) {
			remember(&inbound, option.address, port);
			track_connection(p, &inbound);
		} else if (has_ports(p)) {
			struct flow outbound = reply_flow_of(p, TO_CLIENT);
			remember(&outbound, inbound.source, inbound.source_port);
		}
		return 0;
	}
	if (opens_connection(p)) {
		/* The ports may have been those of a client's connection before. */
		struct flow outbound = reply_flow_of(p, TO_CLIENT);
		bpf_map_delete_elem(&flows, &inbound);
		bpf_map_delete_elem(&flows, &outbound);
		return 0;
	}
	/* The kernel answers for a closed socket without its options. */
	struct flow_end *client = is_connection ? recall(&inbound) : 0;
	if (!client)
		return 0;
	if (set_source(skb, p, client->address, client->port))
		return -1;
	track_connection(p, &inbound);
	return 0;
}

/* Returns the ingress that a container's packet must go to. 0: it isn't a reply to a client. */
INLINE struct flow_end *ingress_of(const struct packet *p)
{
	struct flow fragments = { p->ip.source, p->ip.destination, p->ip.id, 0, p->ip.protocol, FRAGMENTS };
	if (is_later_fragment(p))
		return recall(&fragments);
	struct flow outbound = flow_of(p, TO_CLIENT);
	if (opens_connection(p)) {
		bpf_map_delete_elem(&flows, &outbound);
		return 0;
	}
	struct flow_end *ingress = recall(&outbound);
	if (ingress)
		note_close(ingress, p, CONTAINER);
	if (p->ip.fragment & htons(MORE_FRAGMENTS)) {
		if (ingress)
			remember(&fragments, ingress->address, 0);
		else
			bpf_map_delete_elem(&flows, &fragments);
	}
	return ingress;
}

#endif
