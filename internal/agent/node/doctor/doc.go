// Package doctor collects the facts for `sauh doctor`: time synchronization, name resolution, the node's addresses and
// paths to other nodes, its disk and its certificates. core/doctor evaluates them.
//
// It repairs nothing, and writes only one block to its own file on the disk that it tests.
//
// Invariant: [Examine] returns in time even if a check hangs. Disk writes happen in a child process, because a thread
// that is blocked on a disk would keep this process from exiting. Start reading at [Check], then [Machine].
package doctor
