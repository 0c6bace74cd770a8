// Package peer carries requests between the agents of a cluster over mutual TLS. Components register handlers with
// [Handle] and reach other nodes with [Call] and [Stream]. Error kinds survive the round trip.
package peer
