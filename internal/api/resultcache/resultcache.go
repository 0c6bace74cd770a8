// Package resultcache keeps the newest answer to a question that is dear to ask and that many ask.
//
// However many ask, one at a time is carried to who knows the answer, and not more often than once a [Fresh]. It is no cache for what somebody
// decides by: an answer can be as old as [Old].
//
// Start reading with [Answer.Get].
package resultcache

import (
	"context"
	"sync"
	"time"
)

const (
	// Fresh is up to which age an answer is given without asking anew.
	Fresh = time.Second
	// Old is the age at which one is given to nobody any more.
	Old = 10 * time.Second
	// Patience is how long a newer answer is waited for while there is one that is not old: what nobody notices.
	Patience = 10 * time.Millisecond
	// Rest is how long a question that takes more than that waits when nobody waits for it: whoever was given the last answer has yet to do something with it.
	Rest = 100 * time.Millisecond
)

// Answer is the newest one to a question. The zero value is ready. It is safe for concurrent use.
type Answer[T any] struct {
	mu    sync.Mutex
	last  T
	asked time.Time // when last was asked for, zero for never
	took  time.Duration
	next  *asking[T]
}

// asking is a question that is under way.
type asking[T any] struct {
	done   chan struct{}
	answer T
	err    error
}

// Get gives an answer for which holds is true: the last one, or else what ask says. ask goes on when ctx ends, for whoever asks next; it ends by
// itself. What it returned is shared, so nobody changes it.
func (a *Answer[T]) Get(ctx context.Context, holds func(T) bool, ask func(context.Context) (T, error)) (T, error) {
	for {
		a.mu.Lock()
		last, age, slow := a.last, time.Since(a.asked), a.took > Patience
		there := !a.asked.IsZero() && age < Old && holds(last)
		if there && age < Fresh {
			a.mu.Unlock()
			return last, nil
		}
		next, mine := a.next, a.next == nil
		if mine {
			next = &asking[T]{done: make(chan struct{})}
			a.next = next
			rest := time.Duration(0)
			if there && slow {
				rest = Rest
			}
			go a.ask(context.WithoutCancel(ctx), next, ask, rest)
		}
		a.mu.Unlock()
		if there && (slow || !within(next.done, Patience)) { // what was slow is so again
			return last, nil
		}
		select {
		case <-next.done:
		case <-ctx.Done():
			return last, ctx.Err()
		}
		if next.err != nil || mine || holds(next.answer) {
			return next.answer, next.err
		}
	}
}

func (a *Answer[T]) ask(ctx context.Context, next *asking[T], ask func(context.Context) (T, error), rest time.Duration) {
	time.Sleep(rest)
	begun := time.Now()
	next.answer, next.err = ask(ctx)
	a.mu.Lock()
	if a.next = nil; next.err == nil {
		a.last, a.asked, a.took = next.answer, begun, time.Since(begun)
	}
	a.mu.Unlock()
	close(next.done)
}

// within says whether done was closed before so much time was over.
func within(done <-chan struct{}, patience time.Duration) bool {
	timer := time.NewTimer(patience)
	defer timer.Stop()
	select {
	case <-done:
		return true
	case <-timer.C:
		return false
	}
}
