// Package peer carries requests between the agents of a cluster over mutual TLS. Components register handlers with
// [Client.Handle] and reach other nodes with [Client.Call] and [Client.Stream]. Error kinds survive the round trip.
package peer
