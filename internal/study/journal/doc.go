// Package journal defines the event-level record of a run: each migration, failover, quorum poll and write verification
// with its times. It also holds the released JSON formats that derive from it: those of the demo, the storage benchmark
// and the HA measurement.
//
// It measures nothing, judges nothing and writes no file. Start reading with [Run], then [Summary].
package journal
