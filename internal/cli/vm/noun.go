package vm

import (
	"context"
	"errors"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/core/model"
)

// noun is the environment of the commands below `sauh vm` or `sauh ct`. A command that both have is written once.
type noun struct {
	*command.Env
	kind model.GuestKind
}

func (n noun) containers() bool { return n.kind == model.CT }

// either returns the text for the noun's kind of guest.
func (n noun) either(vm, ct string) string {
	if n.containers() {
		return ct
	}
	return vm
}

// word is what messages call the guest.
func (n noun) word() string { return n.either("guest", "container") }

// reword adapts the help of commands that was written for `sauh vm`.
func (n noun) reword(commands ...*cobra.Command) []*cobra.Command {
	if !n.containers() {
		return commands
	}
	words := strings.NewReplacer("sauh vm ", "sauh ct ", "guest", "container",
		"virtio0", "rootfs", "scsi", "mp", " 10", " 20")
	for _, cmd := range commands {
		cmd.Short, cmd.Long, cmd.Example = words.Replace(cmd.Short), words.Replace(cmd.Long), words.Replace(cmd.Example)
		n.reword(cmd.Commands()...)
	}
	return commands
}

// guestRun runs an operation on a guest, on the node that owns it.
type guestRun func(ctx context.Context, c *client.Client, node string, id model.VMID) error

// onGuest looks up the guest's node first, and again if the guest migrated in the meantime.
func onGuest(env noun, run guestRun) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		return env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
			id, err := model.ParseVMID(args[0])
			if err != nil {
				return err
			}
			c = c.For(env.kind)
			g, err := c.Guest(ctx, id)
			if err != nil {
				return err
			}
			if g.Kind() != env.kind {
				return command.WrongKind(cmd, g, "vm", "ct")
			}
			err = run(ctx, c, g.Node, id)
			if !errors.Is(err, model.ErrNotFound) {
				return err
			}
			if now, again := c.Guest(ctx, id); again == nil && now.Node != g.Node {
				return run(ctx, c, now.Node, id)
			}
			return err
		})(cmd, args)
	}
}
