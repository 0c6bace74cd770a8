package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/core/rollout"
	"sauh.dev/sauh/internal/host/wait"
)

const (
	shutdownHelp = "let a reboot shut down the guests that cannot migrate; they are started again afterwards"
	noWaitHelp   = "return once the update has started"
)

func clusterUpdate(env *command.Env) *cobra.Command {
	var o rollout.UpdateOptions
	cmd := &cobra.Command{
		Use: "update", Short: "Upgrade the packages of all nodes, one node at a time", Args: command.Args(),
		Long: `The command shows its plan and asks before it starts. Each node is drained, upgraded, and rebooted if
necessary. Its guests return when quorum, Ceph and the replicas are healthy. The update stops at the first
failure. It runs in the cluster, so it continues if this command is interrupted or its node reboots.`,
		Example: "  sauh cluster update --dry-run\n  sauh cluster update\n  sauh cluster update status",
	}
	f := cmd.Flags()
	f.BoolVar(&o.RebootOnly, "reboot-only", false, "reboot every node, and install nothing")
	f.BoolVar(&o.Shutdown, "shutdown", false, shutdownHelp)
	dryRun, yes := f.Bool("dry-run", false, "only show the plan"), f.Bool("yes", false, "do not ask for confirmation")
	noWait := f.Bool("no-wait", false, noWaitHelp)
	out := env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		if out.Structured() && !*dryRun {
			return command.UsageError(cmd,
				"--output needs --dry-run; for the progress, use 'sauh cluster update status'")
		}
		plan, err := planUpdate(ctx, c, o, *dryRun)
		if err == nil {
			err = out.Print(plan, func(w io.Writer) { printUpdatePlan(w, plan, o) })
		}
		switch {
		case err != nil:
			return err
		case len(plan.Blockers) > 0:
			return errors.New("the update cannot start: " +
				strings.ReplaceAll(strings.Join(plan.Blockers, "; "), "allow a shutdown", "add --shutdown"))
		case *dryRun || !slices.ContainsFunc(plan.Nodes, func(n rollout.NodePlan) bool { return n.Needed(o) }):
			return nil
		}
		if !*yes {
			if agreed, _ := env.Confirm("Start the update?"); !agreed { // EOF counts as no
				return errors.New("nothing was changed; answer yes, or add --yes")
			}
		}
		u, err := c.StartUpdate(ctx, o)
		if err != nil {
			return err
		}
		return followUpdate(ctx, env, c, u, *noWait)
	})
	cmd.AddCommand(updateStatus(env), updateResume(env), updateCancel(env))
	return cmd
}

// planUpdate refreshes the package lists of the online nodes, and returns the plan of a rolling update.
func planUpdate(
	ctx context.Context, c *client.Client, o rollout.UpdateOptions, dryRun bool,
) (p rollout.UpdatePlan, err error) {
	last, err := c.LastUpdate(ctx)
	if err == nil && (!dryRun || last.State == rollout.Running) {
		err = last.CheckStart()
	}
	if err != nil {
		return p, err
	}
	st, err := c.ClusterStatus(ctx)
	tasks := make([]string, len(st.Nodes))
	for i, n := range st.Nodes {
		if err == nil && n.Online && !o.RebootOnly {
			tasks[i], err = c.RefreshPackages(ctx, n.Name)
		}
	}
	if err != nil {
		return p, err
	}
	for i, upid := range tasks {
		if upid == "" {
			continue
		}
		if err := c.WaitTask(ctx, upid, func(string) {}, nil); err != nil {
			return p, fmt.Errorf("cannot refresh the package lists of %s; check its DNS server, "+
				"proxy and APT sources, and see 'sauh task log %s': %w", st.Nodes[i].Name, upid, err)
		}
	}
	return c.PlanUpdate(ctx, o)
}

// maxListedPackages is how many of a node's packages the printed plan lists by name.
const maxListedPackages = 5

func printUpdatePlan(w io.Writer, plan rollout.UpdatePlan, o rollout.UpdateOptions) {
	nodes, guests := [][]string{{"NODE", "PACKAGES", "REBOOT"}}, [][]string{{"GUEST", "NAME", "NODE", "ACTION", "NOTE"}}
	actions := map[string]string{
		rollout.Live: "migrates away and back", rollout.Restart: "restarts twice", rollout.Stays: "cannot migrate",
	}
	for _, n := range plan.Nodes {
		packages, reboot := strings.Join(n.Packages[:min(maxListedPackages, len(n.Packages))], ", "), "no"
		if more := len(n.Packages) - maxListedPackages; more > 0 {
			packages += fmt.Sprintf(" and %d more", more)
		}
		switch {
		case o.RebootOnly:
			reboot = "yes"
		case n.Reboot != "":
			reboot = "yes: " + n.Reboot
		case len(n.Packages) > 0:
			reboot = "if the new packages need it"
		case n.StaleGuests:
			reboot = "no, but its guests run a replaced QEMU or LXC"
		}
		nodes = append(nodes, []string{n.Node, cmp.Or(packages, "none"), reboot})
		for _, g := range n.Guests {
			if n.Needed(o) {
				guests = append(guests, []string{g.VMID.String(), g.Name, n.Node, actions[g.Action], g.Reason})
			}
		}
	}
	output.Table(w, nodes...)
	if len(guests) > 1 {
		fmt.Fprintln(w)
		output.Table(w, guests...)
	}
	if len(plan.Blockers) == 0 &&
		!slices.ContainsFunc(plan.Nodes, func(n rollout.NodePlan) bool { return n.Needed(o) }) {
		fmt.Fprintln(w, "all nodes are up to date")
	}
}

func progress(n rollout.NodeUpdate) string {
	switch {
	case n.Waiting != "":
		return "waiting: " + n.Waiting
	case n.Step != rollout.Done:
		return ""
	case !n.Drained:
		return "it was up to date"
	case n.Rebooted:
		return output.Plural(n.Packages, "package") + " upgraded, rebooted"
	}
	return output.Plural(n.Packages, "package") + " upgraded"
}

const (
	updatePoll = 500 * time.Millisecond
	// unreachableTimeout is how long the command waits for its node, which may be rebooting.
	unreachableTimeout = 30 * time.Minute
	// requestTimeout bounds a request to a node that has gone down.
	requestTimeout = 10 * time.Second
)

// followUpdate prints each node's steps until the update has ended.
func followUpdate(ctx context.Context, env *command.Env, c *client.Client, u rollout.Update, noWait bool) error {
	if noWait {
		env.Say("the update is running; see 'sauh cluster update status'")
		return nil
	}
	printed := map[string]string{}
	for lastResponse := time.Now(); ; {
		for _, n := range u.Nodes {
			line := strings.TrimSuffix(n.Node+": "+n.Step+", "+progress(n), ", ")
			if n.Step != rollout.Pending && printed[n.Node] != line {
				printed[n.Node] = line
				env.Say("%s", output.OneLine(line))
			}
		}
		if u.State != rollout.Running {
			return reportEnd(env, u)
		}
		if !wait.Sleep(ctx, updatePoll) {
			return errors.New("the update continues; see 'sauh cluster update status'")
		}
		reqCtx, cancel := context.WithTimeout(ctx, requestTimeout)
		next, err := c.LastUpdate(reqCtx)
		cancel()
		if err == nil {
			u, lastResponse = next, time.Now()
		} else if time.Since(lastResponse) > unreachableTimeout {
			return fmt.Errorf("%w; run 'sauh cluster update status' on another node", err)
		}
	}
}

func reportEnd(env *command.Env, u rollout.Update) error {
	n := u.Current()
	if u.State == rollout.Failed {
		return fmt.Errorf("the update has stopped at %s; correct the cause, and run 'sauh cluster update resume'",
			u.Error)
	}
	env.Say("the update is %s", u.State)
	if n != nil && n.Drained && !n.Maintenance {
		env.Say("node %s may still be in maintenance mode; end it with 'sauh ha maintenance off %[1]s'", n.Node)
	}
	return nil
}

func updateStatus(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "status", Short: "Show the running or latest update", Args: command.Args(),
		Example: "  sauh cluster update status\n  sauh cluster update status --wait",
	}
	wait := cmd.Flags().Bool("wait", false, "follow the update to its end, and fail if it fails")
	out := env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		if *wait && out.Structured() {
			return command.UsageError(cmd, "--wait cannot be combined with --output")
		}
		u, err := c.LastUpdate(ctx)
		if err != nil {
			return err
		}
		if *wait && u.State != "" {
			return followUpdate(ctx, env, c, u, false)
		}
		return out.Print(u, func(w io.Writer) {
			if u.State == "" {
				fmt.Fprintln(w, "the cluster has not been updated yet; run 'sauh cluster update'")
				return
			}
			fields := []string{"State", u.State, "Started", env.FormatTime(u.Started) + " by " + u.User}
			if n := u.Current(); u.Error != "" && n != nil {
				fields = append(fields, "Error", u.Error, "Log", "sauh task log "+n.UPID)
			}
			output.Fields(w, fields...)
			rows := [][]string{{"NODE", "STEP", "NOTE"}}
			for _, n := range u.Nodes {
				rows = append(rows, []string{n.Node, n.Step, progress(n)})
			}
			fmt.Fprintln(w)
			output.Table(w, rows...)
		})
	})
	return cmd
}

func updateResume(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "resume", Short: "Continue an update at the step that has failed", Args: command.Args(),
		Example: "  sauh cluster update resume",
	}
	shutdown, noWait := cmd.Flags().Bool("shutdown", false, shutdownHelp),
		cmd.Flags().Bool("no-wait", false, noWaitHelp)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		u, err := c.ResumeUpdate(ctx, *shutdown)
		if err != nil {
			return err
		}
		return followUpdate(ctx, env, c, u, *noWait)
	})
	return cmd
}

func updateCancel(env *command.Env) *cobra.Command {
	return &cobra.Command{
		Use: "cancel", Short: "End an update after the current node, or abandon a failed one", Args: command.Args(),
		Example: "  sauh cluster update cancel",
		RunE: env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
			u, err := c.CancelUpdate(ctx)
			if err != nil {
				return err
			}
			if u.State != rollout.Running {
				return reportEnd(env, u)
			}
			env.Say("the update ends when node %s is done, or has to wait", u.Current().Node)
			return nil
		}),
	}
}
