// SPDX-License-Identifier: MIT OR GPL-2.0-only
/*
 * The datapath: where a container's program listens, what it reaches on its own machine, and which replica it reaches
 * through a service address. Attached to the cgroup that holds those of all containers of one Mill.
 *
 * Every rule leaves what it has made of an address as it is: when another version of Mill takes over, its programs are
 * attached before these are taken away, and for a moment both are asked, one after the other.
 *
 * Addresses are IPv6 throughout; those of IPv4 stand in them as ::ffff:a.b.c.d. Ports are in the machine's byte order.
 *
 * This file is not under Mill's own licence: the kernel lends some of what it calls to programs under the GPL only.
 */
#include "shared.h"

char LICENSE[] SEC("license") = "Dual MIT/GPL";

enum { REFUSE = 0, ALLOW = 1 };

/* How deep below the kernel's root the cgroup of all containers may lie: a machine in a machine has its own root. */
#define DEPTH_MAX 12

/* Layout 1, as layout.rs has it. A change of any of these structures is another layout: maps of another name. */

/* A container, by the id of its cgroup. */
struct entry {
	__be32 v4[4]; /* its private loopback, as ::ffff:127.a.b.c */
	__be32 v6[4]; /* and for IPv6; all 0: there is none */
	char name[96]; /* for those who look at the map */
};

/* A port of a container; or, cgroup 0, of whichever. */
struct port {
	__u64 cgroup;
	__u16 number;
	__u8 protocol;
	__u8 kind;
	__u32 zero;
};

/* Kinds of numbers. */
enum {
	DECLARED = 0, /* the program binds it, as its config says */
	MAPPED = 1, /* it stands for a port of the program */
	TAKEN = 2, /* it stands for a port of any program */
	OPENED = 3, /* the program has bound it on all addresses, and this file has mapped it */
	EXPOSED = 5, /* the image names it for UDP */
};

/* Settings of a container. One that an earlier version started has none. */
struct profile {
	__be32 service; /* the address of its service; 0: it is a task, and opens no ports */
	__u32 flags;
	__u16 first, count; /* the mapped ports for those that it opens */
	__u32 openings_left;
};

/* Flags of a profile: it may ask the metadata services; it is in host mode, and has an entry only to be known as a caller. */
enum { HAS_METADATA = 1, IS_HOST = 2 };

/* Attempts to draw a free mapped port. With nine in ten taken, one port in 30 stays private. */
#define DRAWS 32

/* What stands for a port. How the program has bound it, in either family, is written here alone. */
struct mapping {
	__u32 number;
	__u16 bound_v4;
	__u16 bound_v6;
};

/* Kinds of undeclared numbers: those that the program has bound in a family. */
enum { BOUND_V4 = 4, BOUND_V6 = 6 };

/* How a port was bound: not at all, on any address, on a loopback address, on another. */
enum { UNBOUND = 0, ON_ANY = 1, ON_LOOPBACK = 2, ON_OTHER = 3 };

/* An address and a port. */
struct place {
	__be32 at[4];
	__u32 port;
};

/* What a socket's owner believes of it. */
struct belief {
	__u32 kind;
	__u32 has_peer;
	struct place asked, real; /* its own end */
	struct place peer_asked, peer_real;
};

/* Kinds of sockets: reached from everywhere; from its own container; not ours to map; whatever the kernel gave it. */
enum { IS_MAPPED = 1, IS_PRIVATE = 2, IS_FREE = 3, IS_OPEN = 4 };

struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 16384);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, __u64);
	__type(value, struct entry);
} entries SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 65536);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct port);
	__type(value, struct mapping);
} ports SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 16384);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, __u64);
	__type(value, struct profile);
} profiles SEC(".maps");

/* Wakes the daemon when a port was opened. The size is a multiple of every size of a page. */
struct {
	__uint(type, BPF_MAP_TYPE_RINGBUF);
	__uint(max_entries, 65536);
} openings SEC(".maps");

/* Undeclared ports that containers have bound. The oldest are forgotten. */
struct {
	__uint(type, BPF_MAP_TYPE_LRU_HASH);
	__uint(max_entries, 8192);
	__type(key, struct port);
	__type(value, __u32);
} bound SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_SK_STORAGE);
	__uint(map_flags, BPF_F_NO_PREALLOC | BPF_F_CLONE);
	__type(key, __s32);
	__type(value, struct belief);
} beliefs SEC(".maps");

/* The node's end of the mesh. */
struct mesh {
	__be32 v4;
	__be32 v6[4];
	__u32 interface; /* its index; 0: there is none */
};

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct mesh);
} mesh SEC(".maps");

/* The node's own network namespace, by the kernel's number for it. Its processes reach services, in containers or not; 0:
 * only containers do. */
struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, __u64);
} host SEC(".maps");

/* Network namespaces of a Docker Engine on this node, by the kernel's numbers for them. */
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 16384);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, __u64);
	__type(value, __u32);
} guests SEC(".maps");

/* The addresses of the containers in private mode, by their network namespaces. */
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 4096);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, __u64);
	__type(value, __u32);
} namespaces SEC(".maps");

/* Containers, by the ids of their cgroups. */
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 16384);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, __u64);
	__type(value, struct caller);
} callers SEC(".maps");

/* The containers of UDP sockets that are connected to a service. The daemon connects those again in their name (datagrams.rs). */
struct {
	__uint(type, BPF_MAP_TYPE_SK_STORAGE);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, __s32);
	__type(value, __u64);
} udp_owners SEC(".maps");

/* A replica to which such sockets of one network namespace were connected. */
struct udp_peer {
	__u64 network;
	__be32 service, replica;
	__u32 port; /* 0: the service's own, so that a program can't fill the map */
	__u32 zero;
};

struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 65536);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct udp_peer);
	__type(value, __u32);
} udp_peers SEC(".maps");

INLINE int is_v4(const __be32 *at)
{
	return !at[0] && !at[1] && at[2] == htonl(0xffff);
}

/* The unspecified address of IPv6. */
INLINE int is_any6(const __be32 *at)
{
	return !at[0] && !at[1] && !at[2] && !at[3];
}

INLINE int is_any(const __be32 *at)
{
	return !at[0] && !at[1] && !at[3] && (!at[2] || at[2] == htonl(0xffff));
}

INLINE int is_loopback(const __be32 *at)
{
	if (is_v4(at))
		return ntohl(at[3]) >> 24 == 127;
	return !at[0] && !at[1] && !at[2] && at[3] == htonl(1);
}

INLINE int is_multicast(const __be32 *at)
{
	if (is_v4(at))
		return ntohl(at[3]) >> 28 == 0xe;
	return ntohl(at[0]) >> 24 == 0xff;
}

INLINE int is_same(const __be32 *at, const __be32 *other)
{
	return at[0] == other[0] && at[1] == other[1] && at[2] == other[2] && at[3] == other[3];
}

INLINE void set(__be32 *at, const __be32 *to)
{
	at[0] = to[0];
	at[1] = to[1];
	at[2] = to[2];
	at[3] = to[3];
}

INLINE void set_v4(__be32 *at, __u32 address)
{
	at[0] = 0;
	at[1] = 0;
	at[2] = htonl(0xffff);
	at[3] = htonl(address);
}

INLINE void set_v6(__be32 *at, __u32 last)
{
	at[0] = 0;
	at[1] = 0;
	at[2] = 0;
	at[3] = htonl(last);
}

INLINE struct node *the_node(void)
{
	__u32 only = 0;
	return bpf_map_lookup_elem(&node, &only);
}

/* Set by the loader if all programs may ask for a socket's network namespace, as since Linux 5.15. */
const volatile __u32 knows_namespaces = 0;

/* Whether a socket is in another network namespace than the node's. Its ports aren't mapped, and network.bpf.c checks its packets. */
INLINE int has_own_namespace(void *ctx)
{
	if (!knows_namespaces)
		return 0;
	__u32 only = 0;
	__u64 *cookie = bpf_map_lookup_elem(&host, &only);
	return cookie && *cookie && *cookie != bpf_get_netns_cookie(ctx);
}

/* The cgroup of the container that the caller belongs to: the one right below that of all containers. */
INLINE __u64 container(const struct node *node)
{
	if (!node->parent)
		return 0;
#pragma unroll
	for (int level = 1; level < DEPTH_MAX; level++) {
		if (bpf_get_current_ancestor_cgroup_id(level) == node->parent)
			return bpf_get_current_ancestor_cgroup_id(level + 1);
	}
	return 0;
}

/* The entry of a container whose ports are mapped. */
INLINE struct entry *mapped_entry(__u64 id)
{
	struct profile *profile = bpf_map_lookup_elem(&profiles, &id);
	return !id || (profile && (profile->flags & IS_HOST)) ? 0 : bpf_map_lookup_elem(&entries, &id);
}

/* What is spoken on a socket; 0: nothing that is mapped. */
INLINE __u8 spoken(const struct bpf_sock_addr *ctx)
{
	switch (ctx->protocol) {
	case IPPROTO_TCP:
	case IPPROTO_MPTCP:
		return IPPROTO_TCP;
	case IPPROTO_UDP:
		return IPPROTO_UDP;
	default:
		return 0;
	}
}

INLINE struct mapping *number(__u64 cgroup, __u32 port, __u8 protocol, __u8 kind)
{
	struct port key = { .cgroup = cgroup, .number = port, .protocol = protocol, .kind = kind };
	return bpf_map_lookup_elem(&ports, &key);
}

INLINE __u32 bound_on(const __be32 *at)
{
	return is_any(at) ? ON_ANY : is_loopback(at) ? ON_LOOPBACK : ON_OTHER;
}

/* How the container has bound an undeclared port in a family. */
INLINE __u32 has_bound(__u64 cgroup, __u32 port, __u8 protocol, __u8 family)
{
	struct port key = { .cgroup = cgroup, .number = port, .protocol = protocol, .kind = family };
	__u32 *on = bpf_map_lookup_elem(&bound, &key);
	return on ? *on : UNBOUND;
}

INLINE void note_bound(__u64 cgroup, __u32 port, __u8 protocol, __u8 family, __u32 on)
{
	struct port key = { .cgroup = cgroup, .number = port, .protocol = protocol, .kind = family };
	bpf_map_update_elem(&bound, &key, &on, BPF_ANY);
}

INLINE int is_in_pool(const struct node *node, __u32 port)
{
	return port >= node->first && port <= node->last;
}

INLINE int is_mills(const struct node *node, __u32 port)
{
	return port && (port == node->own[0] || port == node->own[1] || port == node->own[2] || port == node->own[3] ||
			port == node->own[4] || port == node->own[5]);
}

/* Whether it is the node's own address. */
INLINE int is_here(const struct node *node, const __be32 *at)
{
	return is_same(at, node->v4) || (is_same(at, node->v6) && !is_any6(at));
}

/* Whether it is the container's private loopback. */
INLINE int is_private(const struct entry *entry, const __be32 *at)
{
	return is_same(at, entry->v4) || (is_same(at, entry->v6) && !is_any6(at));
}

/* Whether it is one of all containers' private IPv6 addresses, or the node's among them. */
INLINE int is_in_net(const struct node *node, const __be32 *at)
{
	return node->net[0] && at[0] == node->net[0] && at[1] == node->net[1];
}

/* Whether the socket speaks IPv6 alone. Its option can't be asked for here, but its field can be read. */
INLINE int is_v6only(struct bpf_sock_addr *ctx, __u8 protocol)
{
	struct sock *sk = protocol == IPPROTO_UDP ? bpf_skc_to_udp6_sock(ctx->sk) : bpf_skc_to_tcp6_sock(ctx->sk);
	__u64 bits = 0;
	if (!sk)
		return 0;
	bpf_probe_read_kernel(&bits, __builtin_preserve_field_info(sk->__sk_common.skc_ipv6only, FIELD_BYTE_SIZE),
			      (const char *)sk + __builtin_preserve_field_info(sk->__sk_common.skc_ipv6only, FIELD_BYTE_OFFSET));
	bits <<= __builtin_preserve_field_info(sk->__sk_common.skc_ipv6only, FIELD_LSHIFT_U64);
	bits >>= __builtin_preserve_field_info(sk->__sk_common.skc_ipv6only, FIELD_RSHIFT_U64);
	return bits != 0;
}

/* Only what comes over the loopback device gets to this socket, whatever a route or a neighbour thinks. */
INLINE void keep_inside(void *ctx)
{
	__u32 lo = htonl(0x6c6f0000);
	bpf_setsockopt(ctx, SOL_SOCKET, SO_BINDTODEVICE, &lo, sizeof(lo));
}

/* How `at` is bound: in which family, for a socket that may speak both. */
INLINE int binds_v4(struct bpf_sock_addr *ctx, const __be32 *at, __u8 protocol)
{
	return is_v4(at) || (is_any6(at) && !is_v6only(ctx, protocol));
}

/* The port that stands for a private one. The websites listen on all addresses, so also on the private ones. Ports of the pool
 * are bound on the node's address alone. */
INLINE __u32 private_port(__u64 id, __u32 port)
{
	struct node *node = port == HTTP || port == HTTPS ? the_node() : 0;

	return node && bpf_map_lookup_elem(&profiles, &id) ? node->first + port : port;
}

INLINE int bind_private(struct bpf_sock_addr *ctx, struct place *place, const struct entry *entry, __u64 id, __u8 protocol)
{
	__u32 on = bound_on(place->at);
	if (binds_v4(ctx, place->at, protocol)) {
		set(place->at, entry->v4);
		note_bound(id, place->port, protocol, BOUND_V4, on);
	} else {
		if (is_any6(entry->v6))
			return REFUSE;
		set(place->at, entry->v6);
		note_bound(id, place->port, protocol, BOUND_V6, on);
	}
	place->port = private_port(id, place->port);
	keep_inside(ctx);
	return IS_PRIVATE;
}

INLINE int bind_mapped(struct bpf_sock_addr *ctx, struct place *place, const struct node *node, struct mapping *mapping,
		       __u8 protocol)
{
	__u32 on = bound_on(place->at);
	if (binds_v4(ctx, place->at, protocol)) {
		set(place->at, node->v4);
		mapping->bound_v4 = on;
	} else {
		if (is_any6(node->v6))
			return REFUSE;
		set(place->at, node->v6);
		mapping->bound_v6 = on;
	}
	place->port = mapping->number;
	return IS_MAPPED;
}

/* Takes a free mapped port; 0: none was found. A number has one meaning in both protocols, so that of TCP is the lock. */
INLINE __u32 draw(const struct profile *profile)
{
	struct mapping taken = { .number = 1 };

#pragma unroll
	for (int attempt = 0; attempt < DRAWS; attempt++) {
		__u16 port = profile->first + bpf_get_prandom_u32() % profile->count;
		struct port key = { .number = port, .protocol = IPPROTO_TCP, .kind = TAKEN };

		if (!number(0, port, IPPROTO_UDP, TAKEN) && !bpf_map_update_elem(&ports, &key, &taken, BPF_NOEXIST))
			return port;
	}
	return 0;
}

/* Maps a port that no config declares, so that other services reach it. 0: it stays private. */
INLINE struct mapping *open_port(__u64 id, __u32 port, __u8 protocol)
{
	struct profile *profile = bpf_map_lookup_elem(&profiles, &id);

	if (!profile || !profile->service || (__s32)profile->openings_left <= 0)
		return 0;
	if (protocol == IPPROTO_UDP && !number(id, port, protocol, EXPOSED))
		return 0;
	__u32 mapped = draw(profile);
	if (!mapped)
		return 0;
	struct port key = { .cgroup = id, .number = port, .protocol = protocol, .kind = OPENED };
	struct mapping value = { .number = mapped };
	if (bpf_map_update_elem(&ports, &key, &value, BPF_NOEXIST)) {
		/* Another thread has bound the same port meanwhile. */
		struct port lock = { .number = mapped, .protocol = IPPROTO_TCP, .kind = TAKEN };
		bpf_map_delete_elem(&ports, &lock);
	} else {
		key.number = mapped;
		key.kind = MAPPED;
		value.number = port;
		bpf_map_update_elem(&ports, &key, &value, BPF_ANY);
		__sync_fetch_and_add(&profile->openings_left, -1);
		bpf_ringbuf_output(&openings, &id, sizeof(id), 0);
	}
	return number(id, port, protocol, OPENED);
}

/* The mapping of an undeclared port that is being bound. 0: it is private. */
INLINE struct mapping *opened(struct place *place, const struct node *node, __u64 id, __u8 protocol)
{
	struct mapping *mapping = number(id, place->port, protocol, OPENED);

	if (!is_any(place->at) && (is_loopback(place->at) || !is_here(node, place->at))) {
		/* Programs try a port on all addresses to see whether it is free, and then keep it to themselves. */
		if (mapping && is_v4(place->at))
			mapping->bound_v4 = UNBOUND;
		else if (mapping)
			mapping->bound_v6 = UNBOUND;
		return 0;
	}
	return mapping ? mapping : open_port(id, place->port, protocol);
}

/* Where a container's socket is bound instead; what kind of socket it is then, or REFUSE. */
INLINE int bind_of(struct bpf_sock_addr *ctx, struct place *place, const struct node *node, const struct entry *entry,
		   __u64 id, __u8 protocol)
{
	int everywhere = is_any(place->at) || is_loopback(place->at);
	int here = is_here(node, place->at);
	if (is_private(entry, place->at))
		return IS_PRIVATE;
	if (!place->port) {
		if (is_loopback(place->at))
			return bind_private(ctx, place, entry, id, protocol);
		return is_in_net(node, place->at) && !here ? REFUSE : IS_OPEN;
	}
	struct mapping *mapping = number(id, place->port, protocol, DECLARED);
	if (mapping && (everywhere || here))
		return bind_mapped(ctx, place, node, mapping, protocol);
	if (here && number(id, place->port, protocol, MAPPED))
		return IS_MAPPED;
	mapping = everywhere || here ? opened(place, node, id, protocol) : 0;
	if (mapping)
		return bind_mapped(ctx, place, node, mapping, protocol);
	if (everywhere)
		return bind_private(ctx, place, entry, id, protocol);
	if (here && !is_in_pool(node, place->port) && !is_mills(node, place->port))
		return bind_private(ctx, place, entry, id, protocol);
	return REFUSE;
}

INLINE int bind(struct bpf_sock_addr *ctx, struct place *place)
{
	__u8 protocol = spoken(ctx);
	struct node *node = the_node();
	if (!protocol || !node || !node->parent || is_multicast(place->at) || has_own_namespace(ctx))
		return ALLOW;
	struct belief *belief = bpf_sk_storage_get(&beliefs, ctx->sk, 0, BPF_SK_STORAGE_GET_F_CREATE);
	/* Another version of this program has been here. */
	if (belief && belief->kind && is_same(place->at, belief->real.at) && place->port == belief->real.port)
		return ALLOW;
	__u64 id = container(node);
	struct entry *entry = mapped_entry(id);
	if (!entry) {
		if (number(0, place->port, protocol, TAKEN) || is_mills(node, place->port))
			return REFUSE;
		if (belief)
			belief->kind = IS_FREE;
		return ALLOW;
	}
	struct place asked = *place;
	int kind = bind_of(ctx, place, node, entry, id, protocol);
	if (kind == REFUSE)
		return REFUSE;
	if (belief) {
		belief->kind = kind;
		belief->asked = asked;
		belief->real = *place;
	}
	return ALLOW;
}

/* What a program reaches on its own side, in the family in which it has bound the port. `is_datagram`: the kernel doesn't
 * let a datagram of a socket that isn't connected change from IPv6 to IPv4. */
INLINE int reach_own(struct place *place, const __be32 *v4, const __be32 *v6, int has_v4, int has_v6, int is_datagram)
{
	if (is_v4(place->at)) {
		set(place->at, v4);
		return ALLOW;
	}
	/* What isn't known is a port that the kernel gave: to a socket that is bound to ::1, or listens everywhere. */
	if (has_v6 || (!has_v4 && !is_any6(v6))) {
		set(place->at, v6);
		return ALLOW;
	}
	if (is_datagram)
		return REFUSE;
	set(place->at, v4);
	return ALLOW;
}

/* Whether it is a datagram from a mapped port: an answer goes to whoever asked, on this machine too, though that one's
 * address, like the node's, may be a loopback address. */
INLINE int is_answer(struct bpf_sock_addr *ctx, __u8 protocol)
{
	struct belief *belief = protocol == IPPROTO_UDP ? bpf_sk_storage_get(&beliefs, ctx->sk, 0, 0) : 0;
	return belief && belief->kind == IS_MAPPED;
}

/* The socket's owner believes that it is connected to what it asked for. */
INLINE void remember_peer(struct bpf_sock_addr *ctx, const struct place *asked, const struct place *real)
{
	struct belief *belief = bpf_sk_storage_get(&beliefs, ctx->sk, 0, BPF_SK_STORAGE_GET_F_CREATE);
	if (belief) {
		belief->has_peer = 1;
		belief->peer_asked = *asked;
		belief->peer_real = *real;
	}
}

/* Whether the node's address leads to Mill at this port, even for a container that has the port. Without a mesh that is the
 * address of the websites. */
INLINE int is_public(const struct node *node, __u32 port)
{
	__u32 only = 0;
	struct mesh *end = port == HTTP || port == HTTPS ? bpf_map_lookup_elem(&mesh, &only) : 0;

	return end ? !end->interface : is_mills(node, port);
}

/* The mapping of a port of the container's own. */
INLINE struct mapping *own_mapping(__u64 id, __u32 port, __u8 protocol)
{
	struct mapping *mapping = number(id, port, protocol, DECLARED);

	if (mapping)
		return mapping;
	mapping = number(id, port, protocol, OPENED);
	return mapping && (mapping->bound_v4 || mapping->bound_v6) ? mapping : 0;
}

INLINE int reach(struct bpf_sock_addr *ctx, struct place *place, int is_datagram)
{
	__u8 protocol = spoken(ctx);
	struct node *node = the_node();
	if (!protocol || !node || !node->parent)
		return ALLOW;
	int here = is_here(node, place->at);
	int own = is_loopback(place->at) || is_any(place->at);
	if (!here && !own && !is_in_net(node, place->at))
		return ALLOW;
	__u64 id = container(node);
	struct entry *entry = mapped_entry(id);
	if (!entry || is_private(entry, place->at))
		return ALLOW;
	struct place asked = *place;
	int is_itself = own || (here && !is_public(node, place->port));
	struct mapping *mapping = is_itself ? own_mapping(id, place->port, protocol) : 0;
	int verdict;
	if (mapping) {
		place->port = mapping->number;
		verdict = reach_own(place, node->v4, node->v6, mapping->bound_v4, mapping->bound_v6, is_datagram);
	} else {
		int has_v4 = has_bound(id, place->port, protocol, BOUND_V4);
		int has_v6 = has_bound(id, place->port, protocol, BOUND_V6);
		/* Somebody's mapped port, or a service of the node's. Its address may be a loopback address, all that it has. */
		int others = own ? is_in_pool(node, place->port) || is_answer(ctx, protocol) : 1;
		if (here && others && ((!has_v4 && !has_v6) || is_mills(node, place->port)))
			return ALLOW;
		/* Another container's private address. */
		if (!here && !own)
			return REFUSE;
		verdict = reach_own(place, entry->v4, entry->v6, has_v4, has_v6, is_datagram);
		place->port = private_port(id, place->port);
	}
	if (verdict == ALLOW)
		remember_peer(ctx, &asked, place);
	return verdict;
}

enum { NO_SERVICE = 0, REPLICA = 1, NO_REPLICA = 2 };

/* Replaces the address and port of a service by those of one of its replicas. */
INLINE int choose_replica(struct place *place, __u8 protocol)
{
	if (!protocol || !is_v4(place->at))
		return NO_SERVICE;
	struct replica_key key = { .service = place->at[3], .port = place->port, .protocol = protocol };
	struct replica *count = bpf_map_lookup_elem(&services, &key);
	if (!count) {
		/* Port 0 stands for all others. */
		key.port = 0;
		count = bpf_map_lookup_elem(&services, &key);
	}
	if (!count)
		return NO_SERVICE;
	if (!count->port)
		return NO_REPLICA;
	key.number = 1 + bpf_get_prandom_u32() % count->port;
	struct replica *replica = bpf_map_lookup_elem(&services, &key);
	if (!replica)
		return NO_REPLICA;
	place->at[3] = replica->address;
	/* A replica with an address of its own is reached at any port. */
	if (replica->port)
		place->port = replica->port;
	return REPLICA;
}

/* Connects a UDP socket to a closed port of the node, until its service has a replica. Few programs would connect again. */
INLINE int await_replica(struct bpf_sock_addr *ctx, struct place *place, __be32 node, int is_datagram)
{
	if (is_datagram || spoken(ctx) != IPPROTO_UDP)
		return 0;
	place->at[3] = node;
	place->port = DISCARD;
	return 1;
}

INLINE void note_udp_peer(struct bpf_sock_addr *ctx, const struct place *asked, const struct place *real)
{
	if (spoken(ctx) != IPPROTO_UDP)
		return;
	struct udp_peer peer = { bpf_get_netns_cookie(ctx), asked->at[3], real->at[3], real->port == asked->port ? 0 : real->port, 0 };
	__u32 present = 1;
	if (!bpf_map_lookup_elem(&udp_peers, &peer))
		bpf_map_update_elem(&udp_peers, &peer, &present, BPF_ANY);
}

/* The container that a call is for: the caller's own, or else that of the socket. */
INLINE __u64 owner(struct bpf_sock_addr *ctx, const struct node *node)
{
	__u64 id = container(node);
	__u64 *recorded = id ? 0 : bpf_sk_storage_get(&udp_owners, ctx->sk, 0, 0);
	return recorded ? *recorded : id;
}

/* Whether the calling container may reach a place. One that isn't known may reach no closed service. */
INLINE int may_call(struct bpf_sock_addr *ctx, const struct place *place, __u8 protocol)
{
	struct replica_port port = { .port = place->port, .protocol = protocol };
	set(port.at, place->at);
	__u64 *service = bpf_map_lookup_elem(&closed, &port);
	struct network *net = the_network();
	if (!service && net && is_v4(port.at) && is_container(net, port.at[3])) {
		struct member *member = bpf_map_lookup_elem(&members, &port.at[3]);
		if (!member)
			return 0;
		service = member->is_open ? 0 : &member->name.workload;
	}
	struct node *node = service ? the_node() : 0;
	if (!service || !node)
		return 1;
	__u64 id = owner(ctx, node);
	struct caller *caller = bpf_map_lookup_elem(&callers, &id);
	if (allows(*service, caller))
		return 1;
	count_refusal(*service, caller);
	return 0;
}

/* Refuses a connection as a closed port does: no socket listens on port 0. This program's own verdict would read "Operation not
 * permitted", and only Linux 6.1 lets it choose another error. A datagram gets that all the same, since it would vanish. */
INLINE int refuse(struct bpf_sock_addr *ctx, struct place *place)
{
	if (spoken(ctx) != IPPROTO_TCP)
		return REFUSE;
	if (is_v4(place->at))
		set_v4(place->at, 0x7f000001);
	else
		set_v6(place->at, 1);
	place->port = 0;
	return ALLOW;
}

INLINE struct profile *the_profile(void)
{
	struct node *node = the_node();
	__u64 id = node ? container(node) : 0;

	return id ? bpf_map_lookup_elem(&profiles, &id) : 0;
}

/* Whether an IPv6 address is another node's in the mesh. They differ only in their second half. */
INLINE int is_other_node6(const __be32 *at)
{
	__u32 only = 0;
	struct mesh *end = bpf_map_lookup_elem(&mesh, &only);

	return end && end->v6[0] && at[0] == end->v6[0] && at[1] == end->v6[1] && !is_same(at, end->v6);
}

/* Whether it is a port of another node that is closed to the caller. A container in host mode counts as its node. */
INLINE int is_closed_node_port(struct bpf_sock_addr *ctx, const struct place *place)
{
	struct network *net = the_network();
	__u8 protocol = spoken(ctx);

	if (!net || !protocol || !(is_v4(place->at) ? is_other_node(net, place->at[3]) : is_other_node6(place->at)))
		return 0;
	if (is_node_port(place->port, protocol) || is_answer(ctx, protocol))
		return 0;

	struct profile *profile = the_profile();

	return profile && !(profile->flags & IS_HOST);
}

/* The address of Docker's embedded DNS server, which configs name. */
#define EMBEDDED_DNS 0x7f00000b

/* Whether a socket is in the namespace of a container in private mode. One in a nested namespace may have a Docker Engine's DNS. */
INLINE int is_attached(struct bpf_sock_addr *ctx)
{
	__u64 cookie = bpf_get_netns_cookie(ctx);
	return bpf_map_lookup_elem(&namespaces, &cookie) != 0;
}

/* Leads a container with its own namespace to a replica, or to the name server. That is at the gateway, because a VPN client
 * sends all other addresses of the node into its tunnel. */
INLINE int send_from_own_namespace(struct bpf_sock_addr *ctx, struct place *place, int is_datagram)
{
	struct network *net = the_network();
	if (!net || !net->gateway || !spoken(ctx) || !is_v4(place->at))
		return ALLOW;
	struct place asked = *place;
	if (place->port == DNS && (place->at[3] == net->name_service || (place->at[3] == htonl(EMBEDDED_DNS) && is_attached(ctx)))) {
		place->at[3] = net->gateway;
		place->port = net->name_server_port;
	} else {
		int choice = choose_replica(place, spoken(ctx));
		if (choice == NO_SERVICE)
			return ALLOW;
		if (choice == NO_REPLICA && !await_replica(ctx, place, net->gateway, is_datagram))
			return refuse(ctx, place);
		if (is_loopback4(place->at[3]))
			place->at[3] = net->gateway;
		if (!is_datagram && is_attached(ctx))
			note_udp_peer(ctx, &asked, place);
	}
	remember_peer(ctx, &asked, place);
	return ALLOW;
}

/* Where a program's connection or datagram goes. `direct` is the place without the container's own rules: a replica's, if
 * the program asked for a service. It believes to be connected to what it asked for. */
INLINE int send_to(struct bpf_sock_addr *ctx, struct place *place, struct place *direct, int is_datagram)
{
	if (has_own_namespace(ctx)) {
		int verdict = send_from_own_namespace(ctx, place, is_datagram);
		*direct = *place;
		return verdict;
	}
	struct place asked = *place;
	int choice = choose_replica(place, spoken(ctx));
	*direct = *place;
	struct node *node = the_node();
	if (node && choice != NO_SERVICE && !is_datagram && spoken(ctx) == IPPROTO_UDP) {
		__u64 id = container(node);
		bpf_sk_storage_get(&udp_owners, ctx->sk, &id, BPF_SK_STORAGE_GET_F_CREATE);
	}
	if (choice == NO_REPLICA) {
		/* A replica that starts reaches itself at the name of its service. */
		struct profile *profile = the_profile();
		if (profile && profile->service == place->at[3])
			set_v4(place->at, 0x7f000001);
		else if (!node || !await_replica(ctx, place, node->v4[3], is_datagram))
			return refuse(ctx, place);
	}
	/* A replica's port may have the number of one that the caller binds. */
	if (choice != REPLICA && reach(ctx, place, is_datagram) != ALLOW)
		return refuse(ctx, place);
	if (!may_call(ctx, place, spoken(ctx)) || is_closed_node_port(ctx, place))
		return refuse(ctx, place);
	if (choice != NO_SERVICE)
		remember_peer(ctx, &asked, place);
	if (choice != NO_SERVICE && !is_datagram)
		note_udp_peer(ctx, &asked, place);
	return ALLOW;
}

/* The loopback address of the same kind. */
INLINE void show_loopback(__be32 *at)
{
	if (is_v4(at))
		set_v4(at, 0x7f000001);
	else
		set_v6(at, 1);
}

/* Shows an address of its own as what it was bound by. `is_waiting`: not one end of a connection, which has one address. */
INLINE void show_bound(__be32 *at, __u32 on, int is_waiting, int is_v6)
{
	if (on == ON_LOOPBACK)
		show_loopback(at);
	else if (on == ON_ANY && is_waiting && is_v6)
		set_v6(at, 0);
	else if (on == ON_ANY && is_waiting)
		set_v4(at, 0);
}

/* Where a program believes its own end to be. */
INLINE int shows_local(struct bpf_sock_addr *ctx, struct place *place, int is_v6)
{
	if (has_own_namespace(ctx))
		return 0;
	int is_waiting = ctx->sk->state == TCP_LISTEN || ctx->sk->state == TCP_CLOSE;
	struct belief *belief = bpf_sk_storage_get(&beliefs, ctx->sk, 0, 0);
	if (belief && (belief->kind == IS_MAPPED || belief->kind == IS_PRIVATE) && is_same(place->at, belief->real.at) &&
	    (!belief->real.port || belief->real.port == place->port)) {
		if (is_waiting || !is_any(belief->asked.at))
			set(place->at, belief->asked.at);
		else if (belief->kind == IS_PRIVATE)
			show_loopback(place->at);
		if (belief->asked.port)
			place->port = belief->asked.port;
		return 1;
	}
	/* Of a multipath socket only its parts are bound: how is remembered by the port. */
	__u8 protocol = spoken(ctx);
	struct node *node = the_node();
	if (!node || !node->parent)
		return 0;
	__u64 id = container(node);
	struct entry *entry = mapped_entry(id);
	if (!entry)
		return 0;
	if (is_private(entry, place->at)) {
		__u32 on = has_bound(id, place->port, protocol, is_v4(place->at) ? BOUND_V4 : BOUND_V6);
		show_loopback(place->at);
		show_bound(place->at, on, is_waiting, is_v6);
		return 1;
	}
	if (!is_here(node, place->at))
		return 0;
	struct mapping *mapped = number(id, place->port, protocol, MAPPED);
	if (!mapped)
		return 0;
	place->port = mapped->number;
	struct mapping *mapping = own_mapping(id, place->port, protocol);
	if (mapping)
		show_bound(place->at, is_v4(place->at) ? mapping->bound_v4 : mapping->bound_v6, is_waiting, is_v6);
	return 1;
}

/* Shows the other end as what the program asked for. */
INLINE int shows_asked(struct bpf_sock_addr *ctx, struct place *place)
{
	struct belief *belief = bpf_sk_storage_get(&beliefs, ctx->sk, 0, 0);
	if (!belief || !belief->has_peer || !is_same(place->at, belief->peer_real.at) || place->port != belief->peer_real.port)
		return 0;
	*place = belief->peer_asked;
	return 1;
}

/* A socket remembers only its last peer, and a resolver may have asked another server since. */
INLINE int shows_embedded_dns(struct place *place)
{
	struct network *net = the_network();
	if (!net || !is_v4(place->at) || place->at[3] != net->gateway || place->port != net->name_server_port)
		return 0;
	set_v4(place->at, EMBEDDED_DNS);
	place->port = DNS;
	return 1;
}

/* Where a program believes the other end to be. */
INLINE int shows_peer(struct bpf_sock_addr *ctx, struct place *place)
{
	if (shows_asked(ctx, place))
		return 1;
	if (has_own_namespace(ctx))
		return shows_embedded_dns(place);
	struct node *node = the_node();
	if (!node || !node->parent)
		return 0;
	int here = is_here(node, place->at);
	if (!here && !is_in_net(node, place->at) && !is_loopback(place->at))
		return 0;
	__u64 id = container(node);
	struct entry *entry = mapped_entry(id);
	if (!entry)
		return 0;
	if (is_private(entry, place->at)) {
		show_loopback(place->at);
		return 1;
	}
	struct mapping *mapping = here ? number(id, place->port, spoken(ctx), MAPPED) : 0;
	if (!mapping)
		return 0;
	place->port = mapping->number;
	show_loopback(place->at);
	return 1;
}

/* A connection to its own side comes from its own side: servers trust localhost. A socket that was bound keeps what it
 * has. (A datagram's sender must be reached by its address, in whichever way: it keeps the node's.) */
INLINE void come_from_loopback4(struct bpf_sock_addr *ctx)
{
	struct sockaddr_in from = { .family = AF_INET, .address = htonl(0x7f000001) };
	bpf_bind(ctx, &from, sizeof(from));
}

/* From ::1 a closed port of the mesh's address would never answer: the kernel sends the reset by that address's interface, which
 * doesn't lead to ::1. The container's private address is shown as ::1. */
INLINE void come_from_loopback6(struct bpf_sock_addr *ctx, const struct place *place)
{
	struct sockaddr_in6 from = { .family = AF_INET6 };
	struct node *node = the_node();
	__u64 id = node ? container(node) : 0;
	struct entry *entry = mapped_entry(id);
	if (is_v4(place->at))
		set_v4(from.address, 0x7f000001);
	else if (entry && !is_any6(entry->v6))
		set(from.address, entry->v6);
	else
		set_v6(from.address, 1);
	bpf_bind(ctx, &from, sizeof(from));
}

/* Whether a connection was turned to the program's own side. */
INLINE int is_own_side(struct bpf_sock_addr *ctx, const struct place *asked, const struct place *place)
{
	return spoken(ctx) == IPPROTO_TCP && (!is_same(asked->at, place->at) || asked->port != place->port);
}

INLINE struct place read4(struct bpf_sock_addr *ctx)
{
	struct place place = { .port = ntohs(ctx->user_port) };
	place.at[2] = htonl(0xffff);
	place.at[3] = ctx->user_ip4;
	return place;
}

INLINE void write4(struct bpf_sock_addr *ctx, const struct place *place)
{
	ctx->user_ip4 = place->at[3];
	ctx->user_port = htons(place->port);
}

INLINE struct place read6(struct bpf_sock_addr *ctx)
{
	struct place place = { .port = ntohs(ctx->user_port) };
	place.at[0] = ctx->user_ip6[0];
	place.at[1] = ctx->user_ip6[1];
	place.at[2] = ctx->user_ip6[2];
	place.at[3] = ctx->user_ip6[3];
	return place;
}

INLINE void write6(struct bpf_sock_addr *ctx, const struct place *place)
{
	ctx->user_ip6[0] = place->at[0];
	ctx->user_ip6[1] = place->at[1];
	ctx->user_ip6[2] = place->at[2];
	ctx->user_ip6[3] = place->at[3];
	ctx->user_port = htons(place->port);
}

SEC("cgroup/bind4")
int bind4(struct bpf_sock_addr *ctx)
{
	struct place place = read4(ctx);
	int verdict = bind(ctx, &place);
	if (verdict == ALLOW)
		write4(ctx, &place);
	return verdict;
}

SEC("cgroup/bind6")
int bind6(struct bpf_sock_addr *ctx)
{
	struct place place = read6(ctx);
	int verdict = bind(ctx, &place);
	if (verdict == ALLOW)
		write6(ctx, &place);
	return verdict;
}

SEC("cgroup/connect4")
int connect4(struct bpf_sock_addr *ctx)
{
	struct place place = read4(ctx), direct = place;
	int verdict = send_to(ctx, &place, &direct, 0);
	if (verdict == ALLOW) {
		write4(ctx, &place);
		if (is_own_side(ctx, &direct, &place))
			come_from_loopback4(ctx);
	}
	return verdict;
}

SEC("cgroup/connect6")
int connect6(struct bpf_sock_addr *ctx)
{
	struct place place = read6(ctx), direct = place;
	int verdict = send_to(ctx, &place, &direct, 0);
	if (verdict == ALLOW) {
		write6(ctx, &place);
		if (is_own_side(ctx, &direct, &place))
			come_from_loopback6(ctx, &place);
	}
	return verdict;
}

SEC("cgroup/sendmsg4")
int sendmsg4(struct bpf_sock_addr *ctx)
{
	struct place place = read4(ctx), direct;
	int verdict = send_to(ctx, &place, &direct, 1);
	if (verdict == ALLOW)
		write4(ctx, &place);
	return verdict;
}

SEC("cgroup/sendmsg6")
int sendmsg6(struct bpf_sock_addr *ctx)
{
	struct place place = read6(ctx), direct;
	int verdict = send_to(ctx, &place, &direct, 1);
	if (verdict == ALLOW)
		write6(ctx, &place);
	return verdict;
}

SEC("cgroup/recvmsg4")
int recvmsg4(struct bpf_sock_addr *ctx)
{
	struct place place = read4(ctx);
	if (shows_peer(ctx, &place))
		write4(ctx, &place);
	return ALLOW;
}

SEC("cgroup/recvmsg6")
int recvmsg6(struct bpf_sock_addr *ctx)
{
	struct place place = read6(ctx);
	if (shows_peer(ctx, &place))
		write6(ctx, &place);
	return ALLOW;
}

SEC("cgroup/getpeername4")
int getpeername4(struct bpf_sock_addr *ctx)
{
	struct place place = read4(ctx);
	if (shows_peer(ctx, &place))
		write4(ctx, &place);
	return ALLOW;
}

SEC("cgroup/getpeername6")
int getpeername6(struct bpf_sock_addr *ctx)
{
	struct place place = read6(ctx);
	if (shows_peer(ctx, &place))
		write6(ctx, &place);
	return ALLOW;
}

SEC("cgroup/getsockname4")
int getsockname4(struct bpf_sock_addr *ctx)
{
	struct place place = read4(ctx);
	if (shows_local(ctx, &place, 0))
		write4(ctx, &place);
	return ALLOW;
}

SEC("cgroup/getsockname6")
int getsockname6(struct bpf_sock_addr *ctx)
{
	struct place place = read6(ctx);
	if (shows_local(ctx, &place, 1))
		write6(ctx, &place);
	return ALLOW;
}

/* What listens without being reached on a mapped or a private port isn't reached from outside at all: a port that the
 * kernel gave, with a bind or without one. */
SEC("sockops")
int listens(struct bpf_sock_ops *ctx)
{
	struct bpf_sock *sk = ctx->op == BPF_SOCK_OPS_TCP_LISTEN_CB ? ctx->sk : 0;
	if (!sk || has_own_namespace(ctx))
		return ALLOW;
	struct belief *belief = bpf_sk_storage_get(&beliefs, sk, 0, 0);
	if (!belief || !belief->kind || belief->kind == IS_OPEN)
		keep_inside(ctx);
	return ALLOW;
}

/*
 * What follows needs no port to be mapped, and less of the kernel (Linux 5.8): these programs are attached by themselves
 * where the others can't be.
 */

/* Whether a container may reach an address. Some clouds have their name server at the address of their metadata. */
INLINE int may_reach(struct bpf_sock_addr *ctx, const __be32 *at, __u32 port)
{
	struct address key = { .at = { at[0], at[1], at[2], at[3] } };
	if (port == DNS || !bpf_map_lookup_elem(&metadata, &key) || has_own_namespace(ctx))
		return 1;
	struct profile *profile = the_profile();
	return profile && (profile->flags & HAS_METADATA);
}

SEC("cgroup/connect4")
int guard_connect4(struct bpf_sock_addr *ctx)
{
	struct place place = read4(ctx);
	if (may_reach(ctx, place.at, place.port))
		return ALLOW;
	int verdict = refuse(ctx, &place);
	write4(ctx, &place);
	return verdict;
}

SEC("cgroup/connect6")
int guard_connect6(struct bpf_sock_addr *ctx)
{
	struct place place = read6(ctx);
	if (may_reach(ctx, place.at, place.port))
		return ALLOW;
	int verdict = refuse(ctx, &place);
	write6(ctx, &place);
	return verdict;
}

SEC("cgroup/sendmsg4")
int guard_sendmsg4(struct bpf_sock_addr *ctx)
{
	struct place place = read4(ctx);
	return may_reach(ctx, place.at, place.port) ? ALLOW : REFUSE;
}

SEC("cgroup/sendmsg6")
int guard_sendmsg6(struct bpf_sock_addr *ctx)
{
	struct place place = read6(ctx);
	return may_reach(ctx, place.at, place.port) ? ALLOW : REFUSE;
}

/* Linux takes a packet for any of its addresses on every interface. One for the mesh's address that came neither through
 * the mesh nor from this machine was sent in clear, by whoever is on the same network. */
SEC("cgroup_skb/ingress")
int guard_ingress(struct __sk_buff *packet)
{
	__u32 only = 0;
	struct mesh *end = bpf_map_lookup_elem(&mesh, &only);
	/* Without the interface the machine doesn't have the address. */
	if (!end || !end->interface || packet->ingress_ifindex == LOOPBACK || packet->ingress_ifindex == end->interface)
		return ALLOW;
	__u32 interface = packet->ingress_ifindex;
	if (bpf_map_lookup_elem(&bridges, &interface))
		return ALLOW;
	__be32 to[4] = {};
	if (packet->protocol == htons(ETH_P_IP)) {
		if (bpf_skb_load_bytes(packet, IPV4_DESTINATION, to, 4))
			return REFUSE;
		if (to[0] != end->v4)
			return ALLOW;
		/* It may come from a container in private mode on this node. */
		__be32 from = 0;
		return !bpf_skb_load_bytes(packet, IPV4_SOURCE, &from, 4) && interface && interface_of(from) == interface ? ALLOW : REFUSE;
	}
	if (bpf_skb_load_bytes(packet, IPV6_DESTINATION, to, 16))
		return REFUSE;
	return is_same(to, end->v6) ? REFUSE : ALLOW;
}

/*
 * What follows is attached to the root of all cgroups, so that the node's own processes and Docker's containers reach services too.
 * One of Mill's has been asked for by then: programs of inner cgroups run first, and have made a replica of its service.
 */

INLINE int reach_service(struct bpf_sock_addr *ctx, struct place *place)
{
	__u32 only = 0;
	__u64 *cookie = bpf_map_lookup_elem(&host, &only);
	if (!cookie || !*cookie)
		return ALLOW;
	__u64 network = bpf_get_netns_cookie(ctx);
	if (network != *cookie && !bpf_map_lookup_elem(&guests, &network))
		return ALLOW;
	struct place asked = *place;
	int choice = choose_replica(place, spoken(ctx));
	if (choice == REPLICA)
		remember_peer(ctx, &asked, place);
	if (choice == REPLICA && network == *cookie)
		note_udp_peer(ctx, &asked, place);
	return choice == NO_REPLICA ? refuse(ctx, place) : ALLOW;
}

SEC("cgroup/connect4")
int host_connect4(struct bpf_sock_addr *ctx)
{
	struct place place = read4(ctx);
	int verdict = reach_service(ctx, &place);
	if (verdict == ALLOW)
		write4(ctx, &place);
	return verdict;
}

SEC("cgroup/connect6")
int host_connect6(struct bpf_sock_addr *ctx)
{
	struct place place = read6(ctx);
	int verdict = reach_service(ctx, &place);
	if (verdict == ALLOW)
		write6(ctx, &place);
	return verdict;
}

SEC("cgroup/sendmsg4")
int host_sendmsg4(struct bpf_sock_addr *ctx)
{
	struct place place = read4(ctx);
	int verdict = reach_service(ctx, &place);
	if (verdict == ALLOW)
		write4(ctx, &place);
	return verdict;
}

SEC("cgroup/sendmsg6")
int host_sendmsg6(struct bpf_sock_addr *ctx)
{
	struct place place = read6(ctx);
	int verdict = reach_service(ctx, &place);
	if (verdict == ALLOW)
		write6(ctx, &place);
	return verdict;
}

SEC("cgroup/recvmsg4")
int host_recvmsg4(struct bpf_sock_addr *ctx)
{
	struct place place = read4(ctx);
	if (shows_asked(ctx, &place))
		write4(ctx, &place);
	return ALLOW;
}

SEC("cgroup/recvmsg6")
int host_recvmsg6(struct bpf_sock_addr *ctx)
{
	struct place place = read6(ctx);
	if (shows_asked(ctx, &place))
		write6(ctx, &place);
	return ALLOW;
}

SEC("cgroup/getpeername4")
int host_getpeername4(struct bpf_sock_addr *ctx)
{
	struct place place = read4(ctx);
	if (shows_asked(ctx, &place))
		write4(ctx, &place);
	return ALLOW;
}

SEC("cgroup/getpeername6")
int host_getpeername6(struct bpf_sock_addr *ctx)
{
	struct place place = read6(ctx);
	if (shows_asked(ctx, &place))
		write6(ctx, &place);
	return ALLOW;
}
