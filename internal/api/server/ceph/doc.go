// Package ceph serves the endpoints that report on and manage the Ceph cluster, its daemons and its pools.
package ceph
