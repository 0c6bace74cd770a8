package setup

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/ha/guard"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/setup"
)

// agentAPI is what the package's commands need of the local agent (the per-node daemon), which may be of an older
// release.
type agentAPI interface {
	NodeInfo(ctx context.Context, node string) (api.NodeInfo, error)
	ClusterStatus(ctx context.Context) (api.ClusterStatus, error)
	HAStatus(ctx context.Context) (api.HAStatus, error)
	HADisarm(ctx context.Context, d api.HADisarm) error
	HAArm(ctx context.Context, node string) error
}

// services restarts and stops this node's services without making HA stop a guest. The guard (the node's self-fencing
// daemon) freezes or kills HA-managed guests when the node's lease runs out, which happens if the agent is down for too
// long or quorum is lost.
type services struct {
	agent agentAPI
	guard func(context.Context) (guard.Status, error)
	run   func(ctx context.Context, argv ...string) ([]byte, error)
	say   func(format string, args ...any)
}

func packageCommand(env *command.Env) *cobra.Command {
	sub := func(use, short string, do func(services, context.Context) error) *cobra.Command {
		return &cobra.Command{
			Use: use, Short: short, Hidden: true, Args: command.Args(),
			RunE: func(cmd *cobra.Command, _ []string) error {
				c := env.LocalClient()
				defer c.Close()
				return do(services{c, guard.New(guard.DefaultSocket).Status, sys.Output, env.Say}, cmd.Context())
			},
		}
	}
	cmd := command.Group("package", "Commands for the scripts of the Debian package", "  sauh package restart",
		sub("restart", "Restart the agent with HA disarmed on this node", services.restart),
		sub("stop", "Stop and disable the services, unless HA-managed guests depend on them", services.stop),
		sourceCommand(env))
	cmd.Hidden = true
	return cmd
}

// sourceCommand is for `make iso`.
func sourceCommand(env *command.Env) *cobra.Command {
	return &cobra.Command{
		Use: "source ADDRESS KEY ROOT", Short: "Write the files of an APT repository's source below a directory",
		Hidden: true, Args: command.Args("ADDRESS", "KEY", "ROOT"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return setup.Machine{Root: args[2], Now: env.Now}.WriteSource(cmd.Context(), args[0], args[1])
		},
	}
}

// dependents describes the HA resources and the quorum that depend on this node's agent.
type dependents struct {
	node string
	// local and remote are the HA resources on this node and on the other nodes.
	local, remote []string
	// holdsQuorum is set if the other nodes have no quorum without this one.
	holdsQuorum bool
	disarmed    bool
	// outdated is an error that names the members, including this one, whose release is too old to run beside the new
	// agent.
	outdated error
}

// queryTimeout bounds the requests to a running agent or guard.
const queryTimeout = 2 * time.Minute

func (s services) dependents(ctx context.Context) (d dependents, err error) {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	info, err := s.agent.NodeInfo(ctx, client.LocalNode)
	if err != nil || !info.ClusterMember {
		return d, err
	}
	cluster, err := s.agent.ClusterStatus(ctx)
	if err != nil {
		return d, err
	}
	var members []model.Node
	for _, n := range cluster.Nodes {
		members = append(members, n.Node)
	}
	d.outdated = ha.CheckLevels(members...)
	status, err := s.agent.HAStatus(ctx)
	if err != nil {
		return d, err
	}
	d.node = cluster.Local
	d.holdsQuorum = cluster.Quorate && slices.ContainsFunc(cluster.Nodes, func(n api.NodeStatus) bool {
		return n.Name == d.node && cluster.TotalVotes-n.ActiveVotes() < cluster.Quorum
	})
	d.disarmed = status.Disarm != "" ||
		slices.ContainsFunc(status.Nodes, func(n api.HANodeStatus) bool { return n.Node == d.node && n.Disarm != "" })
	for _, r := range status.Services {
		switch {
		case r.State == "ignored":
		case r.Node == d.node:
			d.local = append(d.local, r.SID)
		default:
			d.remote = append(d.remote, r.SID)
		}
	}
	if status.Disarm != "" && status.Until == 0 {
		d.remote = nil // disarmed indefinitely, so they do not depend on quorum
	}
	return d, nil
}

// checkGuardIdle returns nil if the guard would stop no guest when the lease expires.
func (s services) checkGuardIdle(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	if _, err := s.run(ctx, "systemctl", "is-active", "sauh-guard"); err != nil {
		return ctx.Err() // no guard runs
	}
	status, err := s.guard(ctx)
	if err == nil && len(status.Groups) > 0 {
		return fmt.Errorf("HA-managed guest %s is running on this node", status.Groups[0].Name)
	}
	return err
}

// disarmDuration limits how long HA is disarmed, so that it re-arms itself if this command is killed.
const disarmDuration = 15 * time.Minute

// restart restarts the agent, with HA disarmed on this node if there are HA resources. It never restarts the guard:
// some watchdogs cannot be stopped, and would reset the node in between.
func (s services) restart(ctx context.Context) error {
	const again = "then run 'dpkg-reconfigure sauh'"
	d, err := s.dependents(ctx)
	switch {
	case err != nil:
		return fmt.Errorf("the agent was not restarted: %w; repair it, %s", err, again)
	case d.outdated != nil:
		return fmt.Errorf("the agent was not restarted: %w; install Sauh %s on this node before it reboots, and "+
			"upgrade all nodes to that release first, or remove those that are gone", d.outdated, ha.MinRelease)
	case d.holdsQuorum && len(d.remote) > 0:
		return fmt.Errorf("the agent was not restarted, because the other nodes would lose quorum; bring all nodes "+
			"online or run 'sauh ha disarm', %s", again)
	}
	disarm := len(d.local)+len(d.remote) > 0 && !d.disarmed
	if disarm {
		s.say("sauh: disarming HA on %s while its agent restarts", d.node)
		if err := s.agent.HADisarm(ctx, api.HADisarm{Mode: "freeze", Node: d.node, For: disarmDuration}); err != nil {
			return fmt.Errorf("the agent was not restarted: %w; correct this, %s", err, again)
		}
	}
	if err = await(ctx, queryTimeout, s.checkGuardIdle); err != nil {
		err = fmt.Errorf("the agent was not restarted: %w; run 'sauh node drain %s', %s", err, d.node, again)
	} else if err := s.restartAgent(ctx, d.node != ""); err != nil {
		// HA stays disarmed: re-arming a node that has no lease would get it fenced.
		return fmt.Errorf(
			"the agent did not return after its restart: %w; see 'journalctl -u sauh-agent' and 'sauh ha status'", err,
		)
	}
	if !disarm {
		return err
	}
	ctx = context.WithoutCancel(ctx)
	if armErr := await(ctx, queryTimeout, func(ctx context.Context) error {
		return s.agent.HAArm(ctx, d.node)
	}); armErr != nil {
		return errors.Join(err, fmt.Errorf("HA is still disarmed: %w; run 'sauh ha arm --node %s'", armErr, d.node))
	}
	return err
}

// restartAgent restarts the agent and waits until it responds and, if the node had a lease before, has renewed it.
func (s services) restartAgent(ctx context.Context, member bool) error {
	before, err := s.agent.NodeInfo(ctx, client.LocalNode)
	if err != nil {
		return err
	}
	if _, err := s.run(ctx, "systemctl", "restart", "sauh-agent"); err != nil {
		return err
	}
	hasLease := func(i api.NodeInfo) bool { return i.ClusterMember && i.Guard.LeaseMS > 0 }
	var last int64
	return await(ctx, agentTimeout, func(ctx context.Context) error {
		info, err := s.agent.NodeInfo(ctx, client.LocalNode)
		if err != nil || !member || !hasLease(before) {
			return err
		}
		// The old agent's lease may not have run out yet, so wait for the remaining time to increase, which only a
		// renewal causes.
		renewed := last > 0 && info.Guard.LeaseMS > last
		if last = info.Guard.LeaseMS; !hasLease(info) || !renewed {
			return errors.New("the node has not renewed its lease")
		}
		return nil
	})
}

// stop stops and disables the agent, unless HA-managed guests depend on it. Other guests keep running. The package's
// script stops the guard afterwards.
func (s services) stop(ctx context.Context) error {
	var d dependents
	_, inactive := s.run(ctx, "systemctl", "is-active", "sauh-agent")
	if inactive == nil {
		var err error
		if d, err = s.dependents(ctx); err != nil {
			return fmt.Errorf(
				"cannot check for HA-managed guests: %w; if there are none, run 'systemctl stop sauh-agent' first", err,
			)
		}
	}
	switch {
	case len(d.local) > 0:
		return fmt.Errorf("this node has HA resources (%s), and would be fenced without its agent; first move them "+
			"with 'sauh node drain' or 'sauh vm migrate', or take them out of HA with 'sauh ha remove'",
			strings.Join(d.local, ", "))
	case d.holdsQuorum && len(d.remote) > 0:
		return errors.New("without this node, the others would lose quorum and stop their HA-managed guests; " +
			"first run 'sauh cluster leave' or 'sauh ha disarm'")
	}
	if _, err := s.run(ctx, "systemctl", "stop", "sauh-agent"); err != nil {
		return err
	}
	// Only the agent registers guests with the guard, and it is stopped, so this result cannot change.
	if err := s.checkGuardIdle(ctx); err != nil {
		_, startErr := s.run(context.WithoutCancel(ctx), "systemctl", "start", "sauh-agent")
		return errors.Join(fmt.Errorf("%w; first run 'sauh node drain NODE'", err), startErr)
	}
	_, err := s.run(ctx, "systemctl", "disable", "--now", "sauh-drain", "sauh-agent")
	return err
}
