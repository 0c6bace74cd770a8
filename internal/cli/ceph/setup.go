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
)

// healthy is how long a new cluster may take until nothing is wrong, several times what it takes.
const healthy = 2 * time.Minute

func cephSetupCommand(env *command.Env) *cobra.Command {
	var s cephSetup
	cmd := &cobra.Command{
		Use: "setup", Short: "Make a whole cluster of Ceph on all nodes, and a storage on it", Args: command.Args(),
		Long: "It makes a monitor and a manager on the first three nodes, an OSD on every node, a pool with as many copies as --size says, each on another node, and\n" +
			"a storage of that pool, which every node opens with a key for it alone, and where Ceph refuses the writes of a lost node. Each step is a command of its own, too: 'sauh ceph --help'.",
		Example: "  sauh ceph setup --osd /dev/sdb\n  sauh ceph setup --osd /var/lib/ceph/disk --osd-size 8G --small",
	}
	initFlags(cmd, &s.first)
	cmd.Flags().StringVar(&s.path, "osd", "", "the disk that Ceph gets on each node, such as /dev/sdb, or the path of a new file (needed)")
	size := cmd.Flags().String("osd-size", "", "how large that file is to be: 8G")
	cmd.Flags().StringVar(&s.pool, "pool", "ceph", "the name of the pool and the storage")
	cmd.Flags().BoolVar(&s.resume, "resume", false, "go on with a setup that broke off: make what is missing, and leave what is there")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) (err error) {
		if s.path == "" {
			return command.UsageError(cmd, "say which disk Ceph gets on each node: --osd /dev/sdb")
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
	env   *command.Env
	c     *client.Client
	first api.CephInit
	path  string // of the OSD on each node
	size  int64
	pool  string

	resume bool
	empty  bool // there was no monitor when it began
}

func (s *cephSetup) run(ctx context.Context) error {
	st, err := s.c.ClusterStatus(ctx)
	if err != nil {
		return err
	}
	var nodes []string
	for _, n := range st.Nodes {
		if !n.Online {
			return fmt.Errorf("node %s is not online, and every node takes part: start it, or remove it from the cluster", n.Name)
		}
		nodes = append(nodes, n.Name)
	}
	if len(nodes) < s.first.Size {
		return fmt.Errorf("%d copies need as many nodes, and there are %d: add nodes, or have fewer copies with --size and --min-size", s.first.Size, len(nodes))
	}
	if err := s.begin(ctx, st.Local, nodes); err != nil {
		return err
	}
	if err := s.make(ctx, st.Local, nodes); err != nil {
		return fmt.Errorf("%w; what is made stays: when that is mended, repeat the command with --resume", err)
	}
	s.env.Say("when a node is lost, Ceph refuses its writes, so that its guests can start elsewhere sooner: sauh ha fence list")
	return s.await(ctx)
}

// make makes the daemons and the pool, but for what is there.
func (s *cephSetup) make(ctx context.Context, local string, nodes []string) error {
	daemon := func(kind, name string, nodes []string) []cephStep {
		return steps(name, nodes, func(n string) (string, error) { return s.c.CreateCephDaemon(ctx, n, kind) })
	}
	voters := nodes[:min(3, len(nodes))]
	mons, err := s.without(ctx, "mon", voters)
	if err != nil {
		return err
	}
	for i := range mons { // each joins those before it
		if err := s.all(ctx, daemon("mon", "monitor", mons[i:i+1])); err != nil {
			return err
		}
	}
	mgrs, err := s.without(ctx, "mgr", voters)
	if err != nil {
		return err
	}
	if nodes, err = s.without(ctx, "osd", nodes); err != nil {
		return err
	}
	disks := steps("OSD", nodes, func(n string) (string, error) { return s.c.CreateCephOSD(ctx, n, s.path, s.size) })
	if err := s.all(ctx, append(daemon("mgr", "manager", mgrs), disks...)); err != nil {
		return err
	}
	pool := api.CephPool{Name: s.pool, Size: s.first.Size, MinSize: s.first.MinSize, PGs: 32, Storage: true}
	return s.all(ctx, steps("pool "+s.pool, []string{local}, func(n string) (string, error) { return s.c.CreateCephPool(ctx, n, pool) }))
}

// begin makes the cluster's configuration, unless it is there and the setup goes on.
func (s *cephSetup) begin(ctx context.Context, node string, nodes []string) error {
	conf, err := s.c.CephConf(ctx)
	switch {
	case s.resume:
		s.empty = err == nil && len(ceph.Mons([]byte(conf))) == 0
		return err
	case errors.Is(err, model.ErrNotFound): // of a Ceph that is there the disks would be said to be full
		if err := s.places(ctx, nodes); err != nil {
			return err
		}
	}
	err = s.c.InitCeph(ctx, node, s.first)
	if errors.Is(err, model.ErrExists) {
		return fmt.Errorf("%w; a setup that broke off goes on with --resume", err)
	}
	s.empty = err == nil
	return err
}

// places asks every node whether it has the disk, before anything is made.
func (s *cephSetup) places(ctx context.Context, nodes []string) error {
	var wrong []string
	for _, n := range nodes {
		if err := s.c.CheckCephOSD(ctx, n, s.path, s.size); err != nil {
			wrong = append(wrong, n+": "+err.Error())
		}
	}
	if wrong != nil {
		return fmt.Errorf("nothing was made: %s", strings.Join(wrong, "; "))
	}
	return ctx.Err()
}

// without are the nodes that do not have a daemon of the kind yet.
func (s *cephSetup) without(ctx context.Context, kind string, nodes []string) ([]string, error) {
	if s.empty && kind == "mon" || !s.resume {
		return nodes, nil // there is nobody to ask, or nothing to find
	}
	have, err := s.c.CephHosts(ctx, kind)
	return slices.DeleteFunc(slices.Clone(nodes), func(n string) bool { return slices.Contains(have, n) }), err
}

// cephStep is a task on a node, and what is there afterwards.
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

// all starts the tasks at once and waits for them.
func (s *cephSetup) all(ctx context.Context, steps []cephStep) error {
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
		s.env.Say("%s on %s", step.what, step.node)
	}
	return nil
}

// await returns when nothing is wrong.
func (s *cephSetup) await(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, healthy)
	defer cancel()
	last := "nothing"
	for {
		answer, err := s.c.CephStatus(ctx)
		if err == nil {
			now, err := ceph.ParseStatus(answer)
			if err == nil && now.Ready() {
				s.env.Say("Ceph is healthy, and its storage is called %s: sauh vm create 100 --virtio0 %s:8", s.pool, s.pool)
				return nil
			}
			last = now.String()
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("everything is made, and Ceph is not healthy after %s: it says %s; see 'sauh ceph status'", healthy, last)
		case <-time.After(500 * time.Millisecond): // the question costs a quarter of a second of a processor
		}
	}
}

func cephPurge(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "purge", Short: "Remove Ceph from all nodes, with all its data", Args: command.Args(), Example: "  sauh ceph purge --destroy-all-data",
		Long: "Storages on it are to be removed first. The disks can be used again afterwards. A node that is off keeps its part: repeat the command when it is back.",
	}
	sure := cmd.Flags().Bool("destroy-all-data", false, "yes, all of it (needed)")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		if !*sure {
			return command.UsageError(cmd, "all data in Ceph would be lost: say --destroy-all-data if nobody needs it")
		}
		st, err := c.ClusterStatus(ctx)
		if err != nil {
			return err
		}
		s := cephSetup{env: env, c: c}
		for _, n := range st.Nodes {
			if !n.Online {
				env.Say("node %s is not online, and keeps its part", n.Name)
				continue
			}
			if err := s.all(ctx, steps("nothing of Ceph is left", []string{n.Name}, func(n string) (string, error) { return c.PurgeCeph(ctx, n) })); err != nil {
				return err
			}
		}
		return nil
	})
	return cmd
}
