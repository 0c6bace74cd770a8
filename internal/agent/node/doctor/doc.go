// Package doctor looks at a machine for `sauh doctor`: who keeps its clock, where names lead, its addresses and the ways to other nodes, its
// own disk, its certificate. What that means is judged by core/doctor.
//
// It changes nothing but a block in a file of its own on the disk that it tries, and repairs nothing.
//
// Invariant: [Examine] returns in time whatever hangs. What touches a disk does so in a child process, because a thread that waits for a disk
// would keep this process from ending. Start reading with [Look], then [Machine].
package doctor
