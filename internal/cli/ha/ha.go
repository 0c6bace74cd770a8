// Package ha implements `sauh ha`: HA resources, rules, fence devices, maintenance and status.
// It also exports the operations that the Proxmox VE-compatible `ha-manager` shares. Start reading at [Commands].
package ha

import (
	"context"
	"fmt"
	"io"
	"maps"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
)

// Commands returns the top-level commands for high availability.
func Commands(env *command.Env) []*cobra.Command {
	return []*cobra.Command{haCommand(env)}
}

const haStates = "started (or enabled), stopped, disabled or ignored"

func haCommand(env *command.Env) *cobra.Command {
	return command.Group("ha", "Manage high availability",
		"  sauh ha add vm:100\n  sauh ha status\n  sauh ha explain vm:100",
		haAdd(env), haSet(env), haRemove(env), haList(env), haConfig(env), haStatus(env), haCheck(env),
		haAcknowledge(env), haExplain(env), haWhatIf(env),
		haFailovers(env),
		haMove(env, "migrate", "Migrate an HA resource and the resources that must run with it; a container restarts"),
		haMove(env, "relocate", "Stop an HA resource and restart it on another node"), haStop(env),
		haMaintenance(env), haDisarm(env), haArm(env), rulesCommand(env), fenceCommand(env),
		fenceTest(env, "fence-test"), haOptions(env))
}

func resourceSettings() []command.Setting {
	return []command.Setting{
		{Flag: "state", Key: "state", Help: "requested state: " + haStates},
		{Flag: "comment", Key: "comment", Help: "comment"},
		{
			Flag: "max-restart", Key: "max_restart",
			Help: "maximum number of restart attempts on the same node after a failed start (default: 1)",
		},
		{
			Flag: "max-relocate", Key: "max_relocate",
			Help: "maximum number of attempts on other nodes after the restarts fail (default: 1)",
		},
		{
			Flag: "failback", Key: "failback",
			Help: "migrate back when a node that its rule prefers becomes available (default: true)", Bool: true,
		},
		{
			Flag: "auto-rebalance", Key: "auto-rebalance",
			Help: "allow automatic rebalancing to migrate a VM (default: true)", Bool: true,
		},
		{Flag: "order", Key: "order", Help: "start order among resources that start together, 1 to 9999, lowest first"},
		{
			Flag: "after", Key: "after", Help: "comma-separated start dependencies: vm:101 or ct:101 (running), " +
				"vm:101:agent (guest agent responds) or vm:101:30 (running for 30 s)",
		},
		{
			Flag: "reset-on", Key: "reset-on", Help: "comma-separated conditions that reset a VM: " +
				"panicked (kernel panic), silent (guest agent unresponsive)",
		},
	}
}

func haAdd(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "add SID", Short: "Add a guest to HA, so that it is recovered if its node fails",
		Example: "  sauh ha add vm:100 --comment 'the shop'\n  sauh ha add vm:101 --max-restart 3 --after " +
			"vm:100:agent\n" +
			"  sauh ha add ct:200",
		Long: "Add a guest to HA, so that it is recovered if its node fails. SID is vm:ID, ct:ID, " +
			"or just the guest's ID.\n\n" +
			"A guest with local disks gets a synchronous replication job unless it has a job, and the command waits\n" +
			"for the first sync. To choose the target node or the mode, run 'sauh replication add' first.\n" +
			"The new job reboots a running container that has volumes on ZFS, LVM-thin or a local XFS.",
		Args: command.Args("SID"),
	}
	set := command.SettingFlags(cmd.Flags(), resourceSettings()...)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		values := set.Values(cmd.Flags())
		if state, given := values["state"]; given && state == "" {
			return command.UsageError(cmd, "--state must be %s, not empty", haStates)
		}
		r := api.HAResource{SID: args[0], State: values["state"], Comment: values["comment"], Values: values}
		delete(values, "state")
		delete(values, "comment")
		if r.State == "" {
			r.State = "started"
		}
		upid, err := c.HAAddTask(ctx, r)
		if err != nil {
			return err
		}
		env.Say("%s added to HA, requested state %s", r.SID, r.State)
		if upid == "" {
			return nil
		}
		if err := env.WaitTask(ctx, c, upid, "replication of "+r.SID, nil); err != nil {
			return err
		}
		env.Say("its local disks have a replication job; see 'sauh replication list'")
		return nil
	})
	return cmd
}

func haSet(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "set SID", Short: "Update the requested state or settings of an HA resource",
		Example: "  sauh ha set vm:100 --state stopped\n  sauh ha set vm:100 --delete comment,max-restart",
		Args:    command.Args("SID"),
	}
	set := command.SettingFlags(cmd.Flags(), resourceSettings()...).WithEditFlags(cmd.Flags())
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		e, err := set.Edit(cmd)
		if err != nil {
			return err
		}
		if err := c.HASet(ctx, args[0], e); err != nil {
			return err
		}
		env.Say("%s updated", args[0])
		return nil
	})
	return cmd
}

func haRemove(env *command.Env) *cobra.Command {
	keep := false
	cmd := &cobra.Command{
		Use: "remove SID", Short: "Remove a guest from HA and its rules without stopping it",
		Example: "  sauh ha remove vm:100", Args: command.Args("SID"),
	}
	cmd.Flags().BoolVar(&keep, "keep-rules", false, "keep the guest in the HA rules that reference it")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		if err := c.HARemove(ctx, args[0], keep); err != nil {
			return err
		}
		env.Say("%s removed from HA", args[0])
		return nil
	})
	return cmd
}

func haList(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{Use: "list", Short: "List HA resources", Example: "  sauh ha list", Args: command.Args()}
	out := env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		list, err := c.HAResources(ctx)
		if err != nil {
			return err
		}
		return out.Print(list, func(w io.Writer) {
			rows := [][]string{{"SID", "REQUESTED", "COMMENT"}}
			for _, r := range list {
				rows = append(rows, []string{r.SID, r.State, r.Comment})
			}
			output.Table(w, rows...)
		})
	})
	return cmd
}

func haConfig(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "config", Short: "Show the HA resource configuration (ha/resources.cfg)", Example: "  sauh ha config",
		Args: command.Args(),
	}
	out := env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		list, err := c.HAResources(ctx)
		if err != nil {
			return err
		}
		return out.Print(list, func(w io.Writer) { printResources(w, list) })
	})
	return cmd
}

// printResources uses the format of `ha-manager config`.
func printResources(w io.Writer, list []api.HAResource) {
	for i, r := range list {
		if i > 0 {
			fmt.Fprintln(w)
		}
		values := map[string]string{"state": r.State}
		maps.Copy(values, r.Values)
		if r.Comment != "" {
			values["comment"] = r.Comment
		}
		output.Section(w, r.SID, values)
	}
}
