package qemumigrate

import (
	"context"
	"time"

	"sauh.dev/sauh/internal/core/migrate"
)

// driver runs a state machine. It feeds it an event, executes the resulting actions, and feeds back their results until
// there are none.
type driver struct {
	began time.Time
	step  func(now time.Duration, ev migrate.Event) []migrate.Action
	do    func(ctx context.Context, a migrate.Action) migrate.Event // returns nil for no result
}

// feed returns the Finish action if the state machine has ended, and the cause of ctx, such as ErrAbandoned, if ctx
// has.
func (d *driver) feed(ctx context.Context, evs ...migrate.Event) (*migrate.Finish, error) {
	for len(evs) > 0 {
		ev := evs[0]
		evs = evs[1:]
		for _, a := range d.step(time.Since(d.began), ev) {
			if ctx.Err() != nil {
				return nil, context.Cause(ctx)
			}
			if fin, ok := a.(migrate.Finish); ok {
				return &fin, nil
			}
			if result := d.do(ctx, a); result != nil {
				evs = append(evs, result)
			}
		}
	}
	return nil, nil
}
