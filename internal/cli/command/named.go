package command

import (
	"context"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api/client"
)

// CallWithName returns the RunE of a command that passes its only argument to a client method. On success it prints
// done, a format string that takes the argument.
func (env *Env) CallWithName(
	call func(*client.Client, context.Context, string) error, done string,
) func(*cobra.Command, []string) error {
	return env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		if err := call(c, ctx, args[0]); err != nil {
			return err
		}
		env.Say(done, args[0])
		return nil
	})
}
