package guest

import "sync"

// These give the package's external tests, which use the agenttest fixture, access to its internals.

const GuestsWeight = guestsWeight

func (s *Protector) Wg() *sync.WaitGroup { return &s.wg }

func (w *RunStateCache) Mu() *sync.Mutex { return &w.mu }

func (w *RunStateCache) Generation() *int { return &w.generation }
