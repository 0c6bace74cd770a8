package guest

import "sync"

// These give the package's external tests, which use the agenttest fixture, access to its internals.

const GuestsWeight = guestsWeight

func (x *Protector) Wg() *sync.WaitGroup { return &x.wg }

func (x *RunStateCache) Mu() *sync.Mutex { return &x.mu }

func (x *RunStateCache) Turn() *int { return &x.turn }
