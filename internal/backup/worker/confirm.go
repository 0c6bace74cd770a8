package worker

import (
	"context"
	"encoding/json"
	"errors"

	"sauh.dev/sauh/internal/backup"
)

// Before a worker commits a backup, it sends a message with Confirm and waits for the Sauh node agent's reply. To
// refuse, the agent closes the worker's input. The input is also closed if the agent hangs and is killed.

// confirm is the agent's side: it replies to the worker if backup.Confirm succeeds.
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
