package worker

import (
	"context"
	"encoding/json"
	"errors"

	"sauh.dev/sauh/internal/backup"
)

// A worker commits a backup only when the agent has answered its message with Confirm. An agent that refuses closes the
// worker's input, and so does one that hangs and is killed.

// confirm is the agent's side.
func (c *child) confirm(ctx context.Context) error {
	if err := backup.Confirm(ctx); err != nil {
		return err
	}
	return json.NewEncoder(c.input).Encode(true)
}

// followAgent is the worker's side. It returns a context that ends with the input, and whose backup.Confirm asks the
// agent.
func followAgent(ctx context.Context, in *json.Decoder, to *reporter) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	confirmed := make(chan struct{}, 1)
	go func() { // it ends with the process
		for in.Decode(new(bool)) == nil {
			confirmed <- struct{}{}
		}
		cancel(errors.New("the operation was cancelled"))
	}()
	return backup.WithConfirm(ctx, func(ctx context.Context) error {
		if err := to.send(message{Confirm: true}); err != nil {
			return err
		}
		select {
		case <-confirmed:
			return nil
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}), func() { cancel(nil) }
}
