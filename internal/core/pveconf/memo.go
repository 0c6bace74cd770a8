package pveconf

import (
	"slices"
	"sync/atomic"
)

// memo caches a value that was parsed from some parts of a guest's configuration, for as long as those stay the same.
// HA asks for the disks of every guest several times per decision. It is safe for concurrent use, because readers share
// the configurations in the node's cache of the store (the cluster's etcd).
type memo[Part comparable, T any] struct {
	last atomic.Pointer[memoEntry[Part, T]]
}

type memoEntry[Part comparable, T any] struct {
	parts []Part
	value T
}

// get returns the value, which is shared and must not be changed.
func (m *memo[Part, T]) get(parts []Part, parse func() T) T {
	e := m.last.Load()
	if e == nil || !slices.Equal(e.parts, parts) {
		e = &memoEntry[Part, T]{slices.Clone(parts), parse()}
		m.last.Store(e)
	}
	return e.value
}

func (m *memo[Part, T]) inherit(from *memo[Part, T]) { m.last.Store(from.last.Load()) }

// sectionConfig is the result of [GuestSection.Config].
type sectionConfig struct {
	conf *Guest
	err  error
}
