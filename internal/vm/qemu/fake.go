package qemu

import (
	"context"

	"sauh.dev/sauh/internal/vm/qmp"
)

// FakeProcess takes the place of a QEMU process in tests; qmptest.QEMU is one.
type FakeProcess interface {
	// Dial connects to its monitor.
	Dial(ctx context.Context) (*qmp.Conn, error)
	// Status is "" once it has exited.
	Status() string
	// Gone is closed when it has exited.
	Gone() <-chan struct{}
	// Die makes it exit at once.
	Die()
}

// Simulate returns a Process that has no process behind it. facts.PID must not be that of an existing process.
func Simulate(s Spec, facts Facts, q FakeProcess) *Process {
	return &Process{vmid: s.VMID, spec: s, facts: facts, done: q.Gone(), dialing: make(chan struct{}, 1), fake: q}
}
