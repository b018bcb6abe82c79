// SPDX-License-Identifier: MIT OR GPL-2.0-only
/*
 * The maps and rules that the programs for sockets (mill.bpf.c) and those for packets (network.bpf.c) have in common.
 */
#ifndef MILL_SHARED_H
#define MILL_SHARED_H

#include "bpf.h"

/* What is so for all containers. */
struct node {
	__u64 parent; /* id of the cgroup of all containers; 0: nothing is known yet */
	__be32 v4[4]; /* where mapped ports are reached, as ::ffff:a.b.c.d */
	__be32 v6[4]; /* and for sockets that speak IPv6 alone; all 0: there is none */
	__be32 net[2]; /* what all private IPv6 addresses begin with */
	__u16 first, last; /* the pool of mapped ports */
	__u16 own[6]; /* Mill's own ports; 0: none */
};

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct node);
} node SEC(".maps");

/* An address, as a key. */
struct address {
	__be32 at[4];
};

/* The clouds' metadata services, which tell a machine its secrets. */
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 64);
	__type(key, struct address);
	__type(value, __u32);
} metadata SEC(".maps");

/* One of the replicas behind a service's address and port. */
struct replica_key {
	__be32 service;
	__u16 port;
	__u8 protocol;
	__u8 zero;
	__u32 number; /* from 1 on; 0: the entry that has the count */
};

struct replica {
	__be32 address;
	__u32 port; /* of number 0: the count */
};

struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 131072);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct replica_key);
	__type(value, struct replica);
} services SEC(".maps");

/* The bridges of a Docker Engine on this node, by their indexes. */
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 4096);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, __u32);
	__type(value, __u32);
} bridges SEC(".maps");

/* Services, tasks and whole projects are known by hashes of their names. */

/* A port of a replica. */
struct replica_port {
	__be32 at[4];
	__u16 port;
	__u8 protocol;
	__u8 zero;
};

/* The ports that not all containers may reach, with their service. */
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 131072);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct replica_port);
	__type(value, __u64);
} closed SEC(".maps");

struct caller {
	__u64 workload, project;
};

/* A closed service, and a workload or project that calls it. */
struct call {
	__u64 service, caller;
};

struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 65536);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct call);
	__type(value, __u32);
} allowed SEC(".maps");

struct refusal {
	__u64 count;
	__u64 last; /* by CLOCK_MONOTONIC, in nanoseconds */
};

/* The oldest are forgotten. */
struct {
	__uint(type, BPF_MAP_TYPE_LRU_HASH);
	__uint(max_entries, 4096);
	__type(key, struct call);
	__type(value, struct refusal);
} refusals SEC(".maps");

/* A node's subnet of the container network is a /22, as in container_network.rs. Its first address is the node's. */
#define SUBNET_MASK htonl(0xfffffc00)

/* The container network, as this node sees it. */
struct network {
	__be32 range, range_mask;
	__be32 gateway; /* 0: this node has no subnet */
	__be32 mesh, mesh_mask; /* the addresses of the nodes in the mesh; mask 0: there is no mesh */
	__be32 node; /* the address at which the name server and mapped ports are reached */
	__be32 name_service; /* the name server's service address */
	__u32 name_server_port;
	__u32 overlay; /* the index of the interface that leads to other nodes; 0: there is none */
};

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct network);
} network SEC(".maps");

/* The owner of an address of the container network. */
struct member {
	struct caller name;
	__u64 is_open; /* 1: all containers may reach it */
};

struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 65536);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, __be32);
	__type(value, struct member);
} members SEC(".maps");

/* The node's ends of the veth pairs, by the addresses of their containers. The kernel removes an entry with its interface. */
struct {
	__uint(type, BPF_MAP_TYPE_DEVMAP_HASH);
	__uint(max_entries, 1024);
	__type(key, __be32);
	__type(value, __u32);
} interfaces SEC(".maps");

INLINE __u32 interface_of(__be32 address)
{
	__u32 *index = bpf_map_lookup_elem(&interfaces, &address);
	return index ? *index : 0;
}

INLINE struct network *the_network(void)
{
	__u32 only = 0;
	return bpf_map_lookup_elem(&network, &only);
}

/* The subnets and the mesh addresses that nodes have. Key 0 says that the map is filled. */
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 4096);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, __be32);
	__type(value, __u32);
} claimed SEC(".maps");

INLINE int is_claimed(__be32 network)
{
	__be32 is_filled = 0;
	return bpf_map_lookup_elem(&claimed, &network) || !bpf_map_lookup_elem(&claimed, &is_filled);
}

/* Whether an address is in a node's subnet. */
INLINE int is_in_range(const struct network *net, __be32 address)
{
	return net->range_mask && (address & net->range_mask) == net->range && is_claimed(address & SUBNET_MASK);
}

/* The node's address is such a one under `mill dev`. Containers then reach it at the gateway. */
INLINE int is_loopback4(__be32 address)
{
	return ntohl(address) >> 24 == 127;
}

INLINE int is_container(const struct network *net, __be32 address)
{
	return is_in_range(net, address) && (address & ~SUBNET_MASK) != htonl(1);
}

/* As in limits.rs. */
#define MAPPED_PORTS_FIRST 20000
#define MAPPED_PORTS_LAST 29999

/* The further ports of other nodes that containers may reach, as protocol << 16 | port. Key 0 says that the map is filled. */
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 131072);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, __u32);
	__type(value, __u32);
} node_ports SEC(".maps");

INLINE int is_in_mesh(const struct network *net, __be32 address)
{
	return net->mesh_mask && (address & net->mesh_mask) == net->mesh && is_claimed(address);
}

/* Whether an address is another node's own, in the mesh or as its gateway. */
INLINE int is_other_node(const struct network *net, __be32 address)
{
	if (address == net->node || address == net->gateway)
		return 0;
	return is_in_mesh(net, address) || (is_in_range(net, address) && !is_container(net, address));
}

/* Whether containers may reach a port of another node. Its firewall admits everything that comes through the mesh. */
INLINE int is_node_port(__u32 port, __u32 protocol)
{
	__u32 key = protocol << 16 | port, is_filled = 0;

	if (port >= MAPPED_PORTS_FIRST && port <= MAPPED_PORTS_LAST)
		return 1;
	return bpf_map_lookup_elem(&node_ports, &key) || !bpf_map_lookup_elem(&node_ports, &is_filled);
}

/* Whether a closed service allows a caller. It allows none that isn't known. */
INLINE int allows(__u64 service, const struct caller *caller)
{
	if (!caller)
		return 0;
	struct call call = { .service = service, .caller = caller->project };
	if (bpf_map_lookup_elem(&allowed, &call))
		return 1;
	call.caller = caller->workload;
	return bpf_map_lookup_elem(&allowed, &call) != 0;
}

INLINE void count_refusal(__u64 service, const struct caller *caller)
{
	struct call call = { .service = service, .caller = caller ? caller->workload : 0 };
	struct refusal first = { .count = 1, .last = bpf_ktime_get_ns() };
	struct refusal *known = bpf_map_lookup_elem(&refusals, &call);
	if (!known) {
		bpf_map_update_elem(&refusals, &call, &first, BPF_ANY);
		return;
	}
	__sync_fetch_and_add(&known->count, 1);
	known->last = first.last;
}

#endif
