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

// guestEnv is the environment of the commands below `sauh vm` or `sauh ct`, with their kind of guest. A command that
// both have is written once.
type guestEnv struct {
	*command.Env
	kind model.GuestKind
}

func (n guestEnv) isContainer() bool { return n.kind == model.CT }

// either returns vm or ct, depending on the kind of guest.
func (n guestEnv) either(vm, ct string) string {
	if n.isContainer() {
		return ct
	}
	return vm
}

// guestNoun returns what messages call the guest.
func (n guestEnv) guestNoun() string { return n.either("guest", "container") }

// adaptHelp adapts help texts that were written for `sauh vm` to containers. It does nothing for VMs.
func (n guestEnv) adaptHelp(commands ...*cobra.Command) []*cobra.Command {
	if !n.isContainer() {
		return commands
	}
	words := strings.NewReplacer("sauh vm ", "sauh ct ", "guest", "container",
		"virtio0", "rootfs", "scsi", "mp", " 10", " 20")
	for _, cmd := range commands {
		cmd.Short, cmd.Long, cmd.Example = words.Replace(cmd.Short), words.Replace(cmd.Long), words.Replace(cmd.Example)
		n.adaptHelp(cmd.Commands()...)
	}
	return commands
}

// guestRun runs an operation on a guest, on the node that owns it.
type guestRun func(ctx context.Context, c *client.Client, node string, id model.VMID) error

// onGuest looks up the guest's node first, and again if the guest migrated in the meantime.
func onGuest(env guestEnv, run guestRun) func(*cobra.Command, []string) error {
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
			if current, lookupErr := c.Guest(ctx, id); lookupErr == nil && current.Node != g.Node {
				return run(ctx, c, current.Node, id)
			}
			return err
		})(cmd, args)
	}
}
