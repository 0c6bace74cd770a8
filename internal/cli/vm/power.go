package vm

import (
	"context"
	"fmt"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/core/model"
)

// vmPower are the commands that switch a guest.
func vmPower(env *command.Env) []*cobra.Command {
	return []*cobra.Command{
		vmStart(env), vmStop(env), vmShutdown(env), vmReboot(env),
		vmSwitch(env, "reset", "Press a guest's reset button: what it had not written is lost", "boots anew"),
		vmSuspend(env),
		vmRun(env, "resume", "Have a guest that was held go on", "goes on,"),
		vmSendKey(env), vmScreenshot(env), vmMonitor(env), vmFailover(env),
	}
}

func vmFailover(env *command.Env) *cobra.Command {
	r, to := api.FailoverRequest{}, ""
	cmd := &cobra.Command{
		Use: "failover VMID", Short: "Take a guest from a node that is lost", Args: command.Args("VMID"),
		Example: "  sauh vm failover 100 --to n2 --start\n  sauh vm failover 100 --to n2 --accept-loss",
		Long: "It is refused while the guest may still run where it was. A guest under HA's guard is known to be stopped seconds after its node was heard of last;\n" +
			"for any other the node must be without power, by what its BMC says, or by your word.\n" +
			"Disks that only the lost node has go on from their copies, see 'sauh replication'. What was written after the last sync is lost to the guest, and kept on the lost node.",
	}
	cmd.Flags().StringVar(&to, "to", "", "the node that takes it (needed)")
	cmd.Flags().BoolVar(&r.Start, "start", false, "start it there")
	cmd.Flags().BoolVar(&r.AcceptLoss, "accept-loss", false, "also if the copies are older than the replication job allows, and without disks that have none")
	cmd.Flags().BoolVar(&r.NodeIsOff, "node-is-off", false, "you have seen that the lost node has no power: if that is wrong, the guest runs twice")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		id, err := model.ParseVMID(args[0])
		if err != nil {
			return err
		}
		if to == "" {
			return command.UsageError(cmd, "name the node that is to take it: --to n2")
		}
		upid, err := c.FailOver(ctx, to, id, r)
		if err != nil {
			return err
		}
		if err := env.WaitTask(ctx, c, upid, "failover of guest "+args[0], nil); err != nil {
			return err
		}
		lines, err := c.TaskLog(ctx, upid, 1, 0)
		for _, l := range lines {
			if !command.IsNotable(l.T) && !strings.HasPrefix(l.T, "TASK ") {
				env.Say("%s", l.T)
			}
		}
		return err
	})
	return cmd
}

// switching is a command that switches a guest; r holds its flags.
func switching(env *command.Env, cmd *cobra.Command, verb, did string, r *api.PowerRequest) *cobra.Command {
	if verb != "reboot" {
		cmd.Flags().BoolVar(&r.SkipLock, "skiplock", false, "also while the guest's configuration is locked")
	}
	return guestTask(env, cmd, verb, did, func(ctx context.Context, c *client.Client, node string, id model.VMID) (string, error) {
		return c.SwitchGuest(ctx, node, id, verb, *r)
	})
}

func vmSwitch(env *command.Env, verb, short, did string) *cobra.Command {
	return switching(env, &cobra.Command{Use: verb + " VMID", Short: short, Example: "  sauh vm " + verb + " 100"}, verb, did, &api.PowerRequest{})
}

func vmStart(env *command.Env) *cobra.Command { return vmRun(env, "start", "Start a guest", "runs") }

// vmRun is a command after which a guest should run. HA may still have to find a place for one of its resources.
func vmRun(env *command.Env, verb, short, did string) *cobra.Command {
	r := &api.PowerRequest{}
	cmd := &cobra.Command{Use: verb + " VMID", Short: short, Example: "  sauh vm " + verb + " 100"}
	cmd.Flags().BoolVar(&r.SkipLock, "skiplock", false, "also while the guest's configuration is locked")
	var state func() string
	return diskTask(env, cmd, verb, nil, func([]string) string { return state() },
		func(ctx context.Context, c *client.Client, node string, id model.VMID, _ []string) (string, error) {
			state = func() string {
				if st, err := c.GuestStatus(ctx, node, id); err == nil && st.HA.Managed == 1 && st.Status == "stopped" {
					return "is to run: HA starts it where it may"
				}
				return did + " on node " + node
			}
			return c.SwitchGuest(ctx, node, id, verb, *r)
		})
}

func vmStop(env *command.Env) *cobra.Command {
	r := &api.PowerRequest{}
	cmd := &cobra.Command{
		Use: "stop VMID", Short: "Stop a guest at once, as if its power was cut", Example: "  sauh vm stop 100\n  sauh vm stop 100 --overrule-shutdown",
	}
	cmd.Flags().DurationVar(&r.Timeout, "timeout", 0, "how long QEMU has to end by itself before it is killed")
	cmd.Flags().BoolVar(&r.Overrule, "overrule-shutdown", false, "first end a shutdown of the guest that is under way")
	return switching(env, cmd, "stop", "stopped", r)
}

func vmShutdown(env *command.Env) *cobra.Command {
	r := &api.PowerRequest{}
	cmd := &cobra.Command{
		Use: "shutdown VMID", Short: "Ask a guest to shut itself down, by its agent or its power button", Example: "  sauh vm shutdown 100 --timeout 2m --force",
	}
	shutdownTime(cmd, r)
	cmd.Flags().BoolVar(&r.Force, "force", false, "stop it when the time is over")
	return switching(env, cmd, "shutdown", "shut down", r)
}

func shutdownTime(cmd *cobra.Command, r *api.PowerRequest) {
	cmd.Flags().DurationVar(&r.Timeout, "timeout", 0, "how long the guest has; without it what its key startup says, or else 1m")
}

func vmReboot(env *command.Env) *cobra.Command {
	r := &api.PowerRequest{}
	cmd := &cobra.Command{
		Use: "reboot VMID", Short: "Shut a guest down and start it, so that changes which wait for that take effect", Example: "  sauh vm reboot 100",
	}
	shutdownTime(cmd, r)
	return switching(env, cmd, "reboot", "was rebooted", r)
}

func vmSuspend(env *command.Env) *cobra.Command {
	r, toDisk, where := api.PowerRequest{}, false, ""
	cmd := &cobra.Command{
		Use: "suspend VMID", Short: "Hold a guest with all that is in its memory", Example: "  sauh vm suspend 100\n  sauh vm suspend 100 --todisk",
		Long: "With --todisk its memory goes to a storage and the guest ends; 'sauh vm start' or 'sauh vm resume' has it go on from there.",
	}
	cmd.Flags().BoolVar(&r.SkipLock, "skiplock", false, "also while the guest's configuration is locked")
	cmd.Flags().BoolVar(&toDisk, "todisk", false, "save the memory on a storage and end the guest")
	cmd.Flags().StringVar(&where, "statestorage", "", "the storage for --todisk (default: one of its disks)")
	return guestTask(env, cmd, "suspend", "stands still", func(ctx context.Context, c *client.Client, node string, id model.VMID) (string, error) {
		if toDisk {
			return c.SuspendToDisk(ctx, node, id, where)
		}
		return c.SwitchGuest(ctx, node, id, "suspend", r)
	})
}

func vmSendKey(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "sendkey VMID KEY...", Short: "Press keys on a guest's keyboard",
		Long:    "A key is a name such as a, ret, esc, f2, spc; several that are pressed together are joined by '-'. Several words are pressed one after the other.",
		Example: "  sauh vm sendkey 100 ctrl-alt-delete\n  sauh vm sendkey 100 l s ret",
		Args:    atLeast("VMID", "KEY"),
	}
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		return onGuest(env, func(ctx context.Context, c *client.Client, node string, id model.VMID) error {
			for _, key := range args[1:] {
				if err := c.SendKey(ctx, node, id, key); err != nil {
					return err
				}
			}
			return nil
		})(cmd, args[:1])
	}
	return cmd
}

func vmScreenshot(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "screendump VMID [FILE]", Aliases: []string{"screenshot"}, Short: "Take a picture of what a guest's display shows",
		Long:    "The picture is a PNG. Without FILE it goes to standard output, which must not be a terminal. The guest needs a display (vga).",
		Example: "  sauh vm screendump 100 web.png", Args: command.OptionalArgs(1, "VMID", "FILE"),
	}
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		_, tty := output.Terminal(env.Stdout)
		if len(args) == 1 && tty {
			return command.UsageError(cmd, "a picture does not fit on a terminal: name a FILE")
		}
		return onGuest(env, func(ctx context.Context, c *client.Client, node string, id model.VMID) error {
			png, err := c.Screenshot(ctx, node, id)
			if err != nil {
				return err
			}
			if len(args) == 1 {
				_, err = env.Stdout.Write(png)
				return err
			}
			if err := os.WriteFile(args[1], png, 0o644); err != nil {
				return fmt.Errorf("save the picture: %w", err)
			}
			env.Say("%s shows guest %d", args[1], id)
			return nil
		})(cmd, args[:1])
	}
	return cmd
}

func vmMonitor(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "monitor VMID COMMAND...", Short: "Give QEMU itself a command, in its own language",
		Long:    "This is for finding out what is the matter ('info status', 'info block', 'help'). What is changed this way Sauh does not know.",
		Example: "  sauh vm monitor 100 'info status'", Args: atLeast("VMID", "COMMAND"),
	}
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		return onGuest(env, func(ctx context.Context, c *client.Client, node string, id model.VMID) error {
			said, err := c.Monitor(ctx, node, id, strings.Join(args[1:], " "))
			if unknown, ok := strings.CutPrefix(said, "unknown command: "); ok && err == nil {
				return fmt.Errorf("QEMU knows no command %s: 'sauh vm monitor %d help' lists them", strings.TrimSpace(unknown), id)
			}
			if err == nil && said != "" {
				env.Say("%s", strings.TrimRight(strings.ReplaceAll(said, "\r\n", "\n"), "\n"))
			}
			return err
		})(cmd, args[:1])
	}
	return cmd
}

// atLeast demands the arguments named; more of the last may follow.
func atLeast(names ...string) cobra.PositionalArgs {
	return func(cmd *cobra.Command, args []string) error {
		return command.Args(names...)(cmd, args[:min(len(args), len(names))])
	}
}
