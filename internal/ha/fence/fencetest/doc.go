// Package fencetest provides fence devices for tests: Debian's IPMI simulator with a power state that the test
// controls, the Redfish BMC of package bmc, a fake Ceph cluster, and a relay that injects network faults into
// datagrams.
//
// It is not used in production. Each BMC listens on loopback, has its own directory, and stops when its test ends.
// Start reading at [StartIPMISim] and [StartRedfish].
package fencetest
