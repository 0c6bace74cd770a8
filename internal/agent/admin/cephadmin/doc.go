// Package cephadmin manages the cluster's own Ceph from this node: daemons, pools, keys and placement, and the storage
// and fencing entries that belong to a pool.
package cephadmin
