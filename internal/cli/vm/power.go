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

// vmPower returns the commands that change a guest's power state.
func vmPower(env guestEnv) []*cobra.Command {
	return []*cobra.Command{
		startCommand(env), stopCommand(env), shutdownCommand(env), rebootCommand(env),
		simplePowerCommand(env, "reset", "Reset a guest; unwritten data is lost", "reset"),
		vmSuspend(env),
		runCommand(env, "resume", "Resume a suspended guest", "resumed"),
		vmSendKey(env), vmScreenshot(env), vmMonitor(env), vmShowCmd(env), failoverCommand(env), vmOrphan(env.Env),
	}
}

func failoverCommand(env guestEnv) *cobra.Command {
	r, to := api.FailoverRequest{}, ""
	cmd := &cobra.Command{
		Use: "failover VMID", Short: "Recover a guest from a failed node", Args: command.Args("VMID"),
		Example: "  sauh vm failover 100 --to n2 --start\n  sauh vm failover 100 --to n2 --accept-loss",
		Long: `The failover is rejected while the guest could still be running on the failed node. An HA-managed
guest under the guard is known to be stopped a few seconds after the node's last heartbeat. For any
other guest, the node must be powered off, as confirmed by its BMC or by you with --node-is-off.

Local disks are replaced by their replicas; see 'sauh replication'. With a scheduled job, the guest
loses all writes since the last sync. That data is retained on the failed node. A synchronous replica
that is in sync loses nothing; one that is not requires --accept-loss.

If the guest's node is online but has none of its local disks, as after 'sauh cluster restore', only
the configuration moves. With --accept-loss it moves even if the target lacks volumes of these names.`,
	}
	cmd.Flags().StringVar(&to, "to", "", "target node (required)")
	cmd.Flags().BoolVar(&r.Start, "start", false, "start the guest on the target node")
	cmd.Flags().BoolVar(&r.AcceptLoss, "accept-loss", false,
		"proceed even if replicas are stale or older than their job allows, and omit disks that have no replica")
	cmd.Flags().BoolVar(&r.NodeIsOff, "node-is-off", false,
		"confirm that the failed node is powered off; if it is not, the guest runs twice")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		id, err := model.ParseVMID(args[0])
		if err != nil {
			return err
		}
		if to == "" {
			return command.UsageError(cmd, "specify the target node, such as --to n2")
		}
		upid, err := c.For(env.kind).FailOver(ctx, to, id, r)
		if err != nil {
			return err
		}
		if err := env.WaitTask(ctx, c, upid, "failover of "+env.guestNoun()+" "+args[0], nil); err != nil {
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

// powerCommand completes a command that changes a guest's power state; r holds its flags.
func powerCommand(env guestEnv, cmd *cobra.Command, verb, result string, r *api.PowerRequest) *cobra.Command {
	if verb != "reboot" {
		cmd.Flags().BoolVar(&r.SkipLock, "skiplock", false, "ignore the guest's configuration lock")
	}
	return guestTask(env, cmd, verb, result, func(
		ctx context.Context, c *client.Client, node string, id model.VMID,
	) (string, error) {
		return c.PowerAction(ctx, node, id, verb, *r)
	})
}

func simplePowerCommand(env guestEnv, verb, short, result string) *cobra.Command {
	return powerCommand(env, &cobra.Command{Use: verb + " VMID", Short: short, Example: "  sauh vm " + verb + " 100"},
		verb, result, &api.PowerRequest{})
}

func startCommand(env guestEnv) *cobra.Command {
	return runCommand(env, "start", "Start a guest", "started")
}

// runCommand returns a command, such as start or resume, after which a guest should be running. If HA has yet to start
// an HA-managed guest, its message says so.
func runCommand(env guestEnv, verb, short, result string) *cobra.Command {
	r := &api.PowerRequest{}
	cmd := &cobra.Command{Use: verb + " VMID", Short: short, Example: "  sauh vm " + verb + " 100"}
	cmd.Flags().BoolVar(&r.SkipLock, "skiplock", false, "ignore the guest's configuration lock")
	var state func() string
	return guestTaskWithArgs(env, cmd, verb, nil, func([]string) string { return state() },
		func(ctx context.Context, c *client.Client, node string, id model.VMID, _ []string) (string, error) {
			state = func() string {
				if st, err := c.GuestStatus(ctx, node, id); err == nil && st.HA.Managed == 1 && st.Status == "stopped" {
					return "start requested from HA; if it does not start, see `sauh ha explain " + env.kind.SID(id) +
						"`"
				}
				return result + " on node " + node
			}
			return c.PowerAction(ctx, node, id, verb, *r)
		})
}

func stopCommand(env guestEnv) *cobra.Command {
	r := &api.PowerRequest{}
	cmd := &cobra.Command{
		Use: "stop VMID", Short: "Stop a guest immediately, like a power loss",
		Example: "  sauh vm stop 100\n  sauh vm stop 100 --overrule-shutdown",
	}
	if !env.isContainer() {
		cmd.Flags().DurationVar(&r.Timeout, "timeout", 0, "time to wait for QEMU to exit before killing it")
	}
	cmd.Flags().BoolVar(&r.Overrule, "overrule-shutdown", false, "abort a running shutdown of the guest first")
	return powerCommand(env, cmd, "stop", "stopped", r)
}

func shutdownCommand(env guestEnv) *cobra.Command {
	r := &api.PowerRequest{}
	cmd := &cobra.Command{
		Use: "shutdown VMID", Example: "  sauh vm shutdown 100 --timeout 2m --force",
		Short: env.either("Shut down a guest through its guest agent or ACPI", "Shut down a container cleanly"),
	}
	shutdownTimeoutFlag(cmd, r)
	cmd.Flags().BoolVar(&r.Force, "force", false, "stop the guest when the timeout expires")
	return powerCommand(env, cmd, "shutdown", "shut down", r)
}

func shutdownTimeoutFlag(cmd *cobra.Command, r *api.PowerRequest) {
	cmd.Flags().DurationVar(&r.Timeout, "timeout", 0, "shutdown timeout (default: from the startup option, or 1m)")
}

func rebootCommand(env guestEnv) *cobra.Command {
	r := &api.PowerRequest{}
	cmd := &cobra.Command{
		Use: "reboot VMID", Short: "Reboot a guest and apply pending changes", Example: "  sauh vm reboot 100",
	}
	shutdownTimeoutFlag(cmd, r)
	return powerCommand(env, cmd, "reboot", "rebooted", r)
}

func vmSuspend(env guestEnv) *cobra.Command {
	r, toDisk, where := api.PowerRequest{}, false, ""
	cmd := &cobra.Command{
		Use: "suspend VMID", Short: "Suspend or hibernate a guest",
		Example: "  sauh vm suspend 100\n  sauh vm suspend 100 --todisk",
		Long: "With --todisk, the guest is hibernated: its memory is saved to a storage and it is stopped.\n" +
			"Run 'sauh vm start' or 'sauh vm resume' to resume it.",
	}
	cmd.Flags().BoolVar(&r.SkipLock, "skiplock", false, "ignore the guest's configuration lock, except with --todisk")
	cmd.Flags().BoolVar(&toDisk, "todisk", false, "hibernate: save the memory to a storage and stop the guest")
	cmd.Flags().StringVar(&where, "statestorage", "",
		"storage for --todisk (default: the storage of one of the guest's disks)")
	return guestTask(env, cmd, "suspend", "suspended", func(
		ctx context.Context, c *client.Client, node string, id model.VMID,
	) (string, error) {
		if toDisk {
			return c.SuspendToDisk(ctx, node, id, where)
		}
		return c.PowerAction(ctx, node, id, "suspend", r)
	})
}

func vmSendKey(env guestEnv) *cobra.Command {
	cmd := &cobra.Command{
		Use: "sendkey VMID KEY...", Short: "Send keys to a guest",
		Long: "KEY is a key name such as a, ret, esc, f2 or spc. Join names with '-' to press keys together.\n" +
			"Multiple KEY arguments are sent in sequence.",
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

func vmScreenshot(env guestEnv) *cobra.Command {
	cmd := &cobra.Command{
		Use: "screendump VMID [FILE]", Aliases: []string{"screenshot"}, Short: "Take a screenshot of a guest's display",
		Long: "The screenshot is a PNG image. Without FILE, it is written to standard output, which must not be a\n" +
			"terminal. The guest must have a display (vga).",
		Example: "  sauh vm screendump 100 web.png", Args: command.OptionalArgs(1, "VMID", "FILE"),
	}
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		_, tty := output.Terminal(env.Stdout)
		if len(args) == 1 && tty {
			return command.UsageError(cmd, "cannot write a screenshot to a terminal: specify FILE")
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
				return fmt.Errorf("save screenshot: %w", err)
			}
			env.Say("saved %s, a screenshot of guest %d", args[1], id)
			return nil
		})(cmd, args[:1])
	}
	return cmd
}

func vmMonitor(env guestEnv) *cobra.Command {
	cmd := &cobra.Command{
		Use: "monitor VMID COMMAND...", Short: "Run a QEMU monitor command",
		Long: "Use this command for troubleshooting, for example with 'info status', 'info block' or 'help'.\n" +
			"Sauh does not track changes made through the monitor.",
		Example: "  sauh vm monitor 100 'info status'", Args: atLeast("VMID", "COMMAND"),
	}
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		return onGuest(env, func(ctx context.Context, c *client.Client, node string, id model.VMID) error {
			reply, err := c.Monitor(ctx, node, id, strings.Join(args[1:], " "))
			if unknown, ok := strings.CutPrefix(reply, "unknown command: "); ok && err == nil {
				return fmt.Errorf("unknown QEMU monitor command %s; run 'sauh vm monitor %d help' to list the commands",
					strings.TrimSpace(unknown), id)
			}
			if err == nil && reply != "" {
				env.Say("%s", strings.TrimRight(strings.ReplaceAll(reply, "\r\n", "\n"), "\n"))
			}
			return err
		})(cmd, args[:1])
	}
	return cmd
}

// atLeast requires the named arguments; the last one may be repeated.
func atLeast(names ...string) cobra.PositionalArgs {
	return func(cmd *cobra.Command, args []string) error {
		return command.Args(names...)(cmd, args[:min(len(args), len(names))])
	}
}
