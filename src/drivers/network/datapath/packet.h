// SPDX-License-Identifier: MIT OR GPL-2.0-only
/*
 * Reads and changes the headers of IPv4 packets (RFC 791, 792, 768 and 9293). Functions that change one return 0 on success.
 */
#ifndef MILL_PACKET_H
#define MILL_PACKET_H

#include "bpf.h"

enum {
	ETHERNET_BYTES = 14,
	IP_BYTES = 20,
	/* Offsets in the headers. */
	IP_FRAGMENT = 6,
	IP_CHECKSUM = 10,
	ICMP_CHECKSUM = 2,
	UDP_CHECKSUM = 6,
	TCP_CHECKSUM = 16,
	/* Bits of the fragment field. */
	DONT_FRAGMENT = 0x4000,
	MORE_FRAGMENTS = 0x2000,
	FRAGMENT_OFFSET = 0x1fff,
	TCP_SYN = 0x02,
	TCP_FIN = 0x01,
	TCP_RST = 0x04,
	TCP_ACK = 0x10,
	ICMP_ECHO = 8,
};

struct ip_header {
	__u8 version_and_length;
	__u8 service;
	__be16 length;
	__be16 id;
	__be16 fragment;
	__u8 ttl;
	__u8 protocol;
	__be16 checksum;
	__be32 source, destination;
};

/* The beginning of a TCP header. Of UDP only the ports count, and ICMP has its type and code in place of the source port. */
struct transport_header {
	__be16 source, destination;
	__be32 sequence, acknowledged;
	__u8 length, flags;
	__be16 window;
};

struct packet {
	__u32 ip_at, transport_at;
	struct ip_header ip;
	struct transport_header transport; /* all 0 in later fragments */
};

INLINE int is_later_fragment(const struct packet *p)
{
	return (p->ip.fragment & htons(FRAGMENT_OFFSET)) != 0;
}

INLINE int has_ports(const struct packet *p)
{
	return !is_later_fragment(p) && (p->ip.protocol == IPPROTO_TCP || p->ip.protocol == IPPROTO_UDP);
}

INLINE int opens_connection(const struct packet *p)
{
	return p->ip.protocol == IPPROTO_TCP && !is_later_fragment(p) && !(p->transport.flags & (TCP_ACK | TCP_RST));
}

INLINE int is_echo_request(const struct packet *p)
{
	return p->ip.protocol == IPPROTO_ICMP && !is_later_fragment(p) && ntohs(p->transport.source) >> 8 == ICMP_ECHO;
}

INLINE int parse(struct __sk_buff *skb, __u32 ip_at, struct packet *p)
{
	if (skb->protocol != htons(ETH_P_IP) || bpf_skb_load_bytes(skb, ip_at, &p->ip, sizeof(p->ip)))
		return -1;
	p->ip_at = ip_at;
	p->transport_at = ip_at + (p->ip.version_and_length & 0xf) * 4;
	/* A fragment at this offset could bring other TCP flags than those that were checked (RFC 1858). */
	if (p->ip.protocol == IPPROTO_TCP && (p->ip.fragment & htons(FRAGMENT_OFFSET)) == htons(1))
		return -1;
	if (is_later_fragment(p))
		return 0;
	if (p->ip.protocol == IPPROTO_TCP)
		return bpf_skb_load_bytes(skb, p->transport_at, &p->transport, sizeof(p->transport));
	if (p->ip.protocol == IPPROTO_UDP || p->ip.protocol == IPPROTO_ICMP)
		return bpf_skb_load_bytes(skb, p->transport_at, &p->transport, 4);
	return 0;
}

/* The size of the largest packet that the kernel will make of this one. */
INLINE __u16 segment_size(const struct __sk_buff *skb, const struct packet *p)
{
	__u32 transport = p->ip.protocol == IPPROTO_TCP ? (p->transport.length >> 4) * 4 : 8;
	return skb->gso_size ? skb->gso_size + IP_BYTES + transport : ntohs(p->ip.length);
}

/* Replaces four bytes of the IP header. */
INLINE int set_ip_field(struct __sk_buff *skb, const struct packet *p, __u32 at, __be32 old, __be32 new)
{
	return bpf_l3_csum_replace(skb, p->ip_at + IP_CHECKSUM, old, new, 4) || bpf_skb_store_bytes(skb, p->ip_at + at, &new, 4, 0);
}

/* Replaces the source (0) or the destination (1). */
INLINE int set_end(struct __sk_buff *skb, struct packet *p, int end, __be32 address, __be16 port)
{
	__be32 *own_address = end ? &p->ip.destination : &p->ip.source;
	__be16 *own_port = end ? &p->transport.destination : &p->transport.source;
	if (has_ports(p)) {
		int is_udp = p->ip.protocol == IPPROTO_UDP;
		__u32 checksum = p->transport_at + (is_udp ? UDP_CHECKSUM : TCP_CHECKSUM);
		__u64 flags = is_udp ? BPF_F_MARK_MANGLED_0 : 0;
		if (bpf_l4_csum_replace(skb, checksum, *own_address, address, flags | BPF_F_PSEUDO_HDR | 4) ||
		    bpf_l4_csum_replace(skb, checksum, *own_port, port, flags | 2) ||
		    bpf_skb_store_bytes(skb, p->transport_at + 2 * end, &port, 2, 0))
			return -1;
		*own_port = port;
	}
	__be32 old = *own_address;
	*own_address = address;
	return set_ip_field(skb, p, IPV4_SOURCE + 4 * end, old, address);
}

INLINE int set_source(struct __sk_buff *skb, struct packet *p, __be32 address, __be16 port)
{
	return set_end(skb, p, 0, address, port);
}

INLINE int set_destination(struct __sk_buff *skb, struct packet *p, __be32 address, __be16 port)
{
	return set_end(skb, p, 1, address, port);
}

INLINE int allow_fragmentation(struct __sk_buff *skb, const struct packet *p)
{
	__be16 new = p->ip.fragment & ~htons(DONT_FRAGMENT);
	return bpf_l3_csum_replace(skb, p->ip_at + IP_CHECKSUM, p->ip.fragment, new, 2) ||
	       bpf_skb_store_bytes(skb, p->ip_at + IP_FRAGMENT, &new, 2, 0);
}

/* No checksum depends on the order of the two. */
INLINE int swap_addresses(struct __sk_buff *skb, const struct packet *p)
{
	__be32 swapped[2] = { p->ip.destination, p->ip.source };
	return bpf_skb_store_bytes(skb, p->ip_at + IPV4_SOURCE, swapped, sizeof(swapped), 0);
}

/* Turns a TCP segment into the reset that a closed port answers it with (RFC 9293 §3.10.7.1). Options and data stay. */
INLINE int turn_into_reset(struct __sk_buff *skb, const struct packet *p)
{
	const struct transport_header *old = &p->transport;
	if (p->ip.protocol != IPPROTO_TCP || (p->ip.fragment & ~htons(DONT_FRAGMENT)) || (old->flags & TCP_RST) || skb->gso_size)
		return -1;
	struct transport_header new = { old->destination, old->source, old->acknowledged, 0, old->length, TCP_RST, old->window };
	if (!(old->flags & TCP_ACK)) {
		new.sequence = 0;
		new.acknowledged = htonl(ntohl(old->sequence) + 1);
		new.flags |= TCP_ACK;
	}
	__u32 checksum = p->transport_at + TCP_CHECKSUM;
	return bpf_l4_csum_replace(skb, checksum, old->sequence, new.sequence, 4) ||
	       bpf_l4_csum_replace(skb, checksum, old->acknowledged, new.acknowledged, 4) ||
	       bpf_l4_csum_replace(skb, checksum, htons(old->flags), htons(new.flags), 2) ||
	       bpf_skb_store_bytes(skb, p->transport_at, &new, sizeof(new), 0) || swap_addresses(skb, p);
}

INLINE int turn_into_echo_reply(struct __sk_buff *skb, const struct packet *p)
{
	__be16 type_and_code = 0;
	return bpf_l4_csum_replace(skb, p->transport_at + ICMP_CHECKSUM, p->transport.source, type_and_code, 2) ||
	       bpf_skb_store_bytes(skb, p->transport_at, &type_and_code, 2, 0) || swap_addresses(skb, p);
}

#endif
