package ceph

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
	"sauh.dev/sauh/internal/ceph"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/wait"
)

const (
	// healthTimeout is how long a new cluster may take to become healthy. On a slow node, the manager needs minutes to
	// start.
	healthTimeout = 10 * time.Minute
	// reportInterval is how often the status is printed until then.
	reportInterval = 30 * time.Second
)

func cephSetupCommand(env *command.Env) *cobra.Command {
	var s cephSetup
	cmd := &cobra.Command{
		Use: "setup", Short: "Set up a Ceph cluster and a storage on all nodes", Args: command.Args(),
		Long: `Create a monitor and a manager on the first three nodes, an OSD on every node, a pool with --size
replicas on different nodes, and a storage for that pool. Each node accesses the storage with its
own key, so that Ceph can reject writes from a failed node.

Each step is also available as a separate command; see 'sauh ceph --help'.`,
		Example: "  sauh ceph setup --osd /dev/sdb\n  sauh ceph setup --osd /var/lib/ceph/disk --osd-size 8G --small",
	}
	initFlags(cmd, &s.init)
	cmd.Flags().StringVar(&s.path, "osd", "",
		"OSD disk on each node, such as /dev/sdb, or the path of a new file (required)")
	size := cmd.Flags().String("osd-size", "", "size of the OSD file, such as 8G")
	cmd.Flags().StringVar(&s.pool, "pool", "ceph", "name of the pool and the storage")
	cmd.Flags().BoolVar(&s.resume, "resume", false, "resume an interrupted setup and create only what is missing")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) (err error) {
		if s.path == "" {
			return command.UsageError(cmd, "specify the OSD disk to use on each node, such as --osd /dev/sdb")
		}
		if s.size, err = diskSize(cmd, *size); err != nil {
			return err
		}
		s.env, s.c = env, c
		return s.run(ctx)
	})
	return cmd
}

// cephSetup is one run of `sauh ceph setup`.
type cephSetup struct {
	env  *command.Env
	c    *client.Client
	init api.CephInit
	path string // of the OSD on each node
	size int64
	pool string

	resume     bool
	noMonitors bool // no monitor existed when the setup began
}

func (s *cephSetup) run(ctx context.Context) error {
	st, err := s.c.ClusterStatus(ctx)
	if err != nil {
		return err
	}
	var nodes []string
	for _, n := range st.Nodes {
		if !n.Online {
			return fmt.Errorf(
				"node %s is offline, but the setup requires all nodes; start it or remove it from the cluster", n.Name,
			)
		}
		nodes = append(nodes, n.Name)
	}
	if len(nodes) < s.init.Size {
		return fmt.Errorf(
			"%d replicas require as many nodes, but the cluster has %d; add nodes or lower --size and --min-size",
			s.init.Size, len(nodes),
		)
	}
	if err := s.begin(ctx, st.Local, nodes); err != nil {
		return err
	}
	if err := s.create(ctx, st.Local, nodes); err != nil {
		return fmt.Errorf("%w; completed steps are kept: fix the problem, then rerun the command with --resume", err)
	}
	s.env.Say("Ceph rejects writes from a failed node, so its guests can be recovered sooner; see 'sauh ha fence list'")
	return s.waitHealthy(ctx)
}

// create creates the daemons and the pool, skipping those that exist.
func (s *cephSetup) create(ctx context.Context, local string, nodes []string) error {
	daemon := func(kind, name string, nodes []string) []cephStep {
		return steps(name, nodes, func(n string) (string, error) { return s.c.CreateCephDaemon(ctx, n, kind) })
	}
	monNodes := nodes[:min(3, len(nodes))]
	mons, err := s.nodesWithout(ctx, "mon", monNodes)
	if err != nil {
		return err
	}
	for i := range mons { // one at a time, because each joins the earlier ones
		if err := s.runAll(ctx, daemon("mon", "monitor", mons[i:i+1])); err != nil {
			return err
		}
	}
	mgrs, err := s.nodesWithout(ctx, "mgr", monNodes)
	if err != nil {
		return err
	}
	if nodes, err = s.nodesWithout(ctx, "osd", nodes); err != nil {
		return err
	}
	disks := steps("OSD", nodes, func(n string) (string, error) { return s.c.CreateCephOSD(ctx, n, s.path, s.size) })
	if err := s.runAll(ctx, append(daemon("mgr", "manager", mgrs), disks...)); err != nil {
		return err
	}
	pool := api.CephPool{Name: s.pool, Size: s.init.Size, MinSize: s.init.MinSize, PGs: 32, Storage: true}
	return s.runAll(ctx, steps("pool "+s.pool, []string{local}, func(n string) (string, error) {
		return s.c.CreateCephPool(ctx, n, pool)
	}))
}

// begin creates the Ceph configuration, unless the setup is being resumed.
func (s *cephSetup) begin(ctx context.Context, node string, nodes []string) error {
	conf, err := s.c.CephConf(ctx)
	switch {
	case s.resume:
		s.noMonitors = err == nil && len(ceph.Mons([]byte(conf))) == 0
		return err
	case errors.Is(err, model.ErrNotFound): // with an existing Ceph cluster, the check would only report disks in use
		if err := s.checkDisks(ctx, nodes); err != nil {
			return err
		}
	}
	err = s.c.InitCeph(ctx, node, s.init)
	if errors.Is(err, model.ErrExists) {
		return fmt.Errorf("%w; use --resume to continue an interrupted setup", err)
	}
	s.noMonitors = err == nil
	return err
}

// checkDisks checks the OSD disk on every node before anything is created.
func (s *cephSetup) checkDisks(ctx context.Context, nodes []string) error {
	var problems []string
	for _, n := range nodes {
		if err := s.c.CheckCephOSD(ctx, n, s.path, s.size); err != nil {
			problems = append(problems, n+": "+err.Error())
		}
	}
	if problems != nil {
		return fmt.Errorf("nothing was created: %s", strings.Join(problems, "; "))
	}
	return ctx.Err()
}

// nodesWithout returns the nodes that have no daemon of that kind yet.
func (s *cephSetup) nodesWithout(ctx context.Context, kind string, nodes []string) ([]string, error) {
	if s.noMonitors && kind == "mon" || !s.resume {
		return nodes, nil // there is no monitor to query, or no daemon can exist yet
	}
	have, err := s.c.CephHosts(ctx, kind)
	return slices.DeleteFunc(slices.Clone(nodes), func(n string) bool { return slices.Contains(have, n) }), err
}

// cephStep is a task on a node. what names the task in messages, such as "monitor".
type cephStep struct {
	what, node string
	start      func(node string) (upid string, err error)
}

func steps(what string, nodes []string, start func(string) (string, error)) []cephStep {
	out := make([]cephStep, len(nodes))
	for i, n := range nodes {
		out[i] = cephStep{what, n, start}
	}
	return out
}

// runAll starts the tasks in parallel and waits for them.
func (s *cephSetup) runAll(ctx context.Context, steps []cephStep) error {
	upids := make([]string, len(steps))
	for i, step := range steps {
		var err error
		if upids[i], err = step.start(step.node); err != nil {
			return fmt.Errorf("%s on %s: %w", step.what, step.node, err)
		}
	}
	for i, step := range steps {
		if err := s.env.WaitTask(ctx, s.c, upids[i], step.what+" on "+step.node, nil); err != nil {
			return err
		}
		s.env.Say("%s on %s: done", step.what, step.node)
	}
	return nil
}

// waitHealthy waits until Ceph is healthy.
func (s *cephSetup) waitHealthy(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, healthTimeout)
	defer cancel()
	last, reported := "unknown", time.Now()
	for {
		queried := time.Now()
		response, err := s.c.CephStatus(ctx)
		if err == nil {
			now, err := ceph.ParseStatus(response)
			if err == nil && now.Ready() {
				s.env.Say("Ceph is healthy and available as storage %s; for example: sauh vm create 100 --virtio0 %s:8",
					s.pool, s.pool)
				return nil
			}
			last = now.String()
		}
		if time.Since(reported) > reportInterval {
			reported = time.Now()
			s.env.Say("setup completed; waiting for Ceph to become healthy (status: %s)", last)
		}
		// each query takes CPU time from the daemons
		if !wait.Sleep(ctx, max(500*time.Millisecond, time.Since(queried))) {
			return fmt.Errorf(
				"setup completed, but Ceph is not healthy after %s (last status: %s); see 'sauh ceph status'",
				healthTimeout, last,
			)
		}
	}
}

func cephPurge(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "purge", Short: "Remove Ceph and all its data from all nodes", Args: command.Args(),
		Example: "  sauh ceph purge --destroy-all-data",
		Long: "Remove the storages that use Ceph first. The OSD disks can be reused afterwards. Offline nodes are\n" +
			"skipped; run the command again when they are back online.",
	}
	sure := cmd.Flags().Bool("destroy-all-data", false, "confirm that all data in Ceph is to be destroyed (required)")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		if !*sure {
			return command.UsageError(cmd, "this destroys all data in Ceph; use --destroy-all-data to confirm")
		}
		st, err := c.ClusterStatus(ctx)
		if err != nil {
			return err
		}
		s := cephSetup{env: env, c: c}
		for _, n := range st.Nodes {
			if !n.Online {
				env.Say("skipping node %s: it is offline and keeps its Ceph data", n.Name)
				continue
			}
			if err := s.runAll(ctx, steps("Ceph purge", []string{n.Name}, func(n string) (string, error) {
				return c.PurgeCeph(ctx, n)
			})); err != nil {
				return err
			}
		}
		return nil
	})
	return cmd
}
