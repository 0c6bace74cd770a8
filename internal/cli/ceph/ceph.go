// Package ceph implements `sauh ceph`, which sets up, inspects and maintains the Ceph cluster on the nodes.
// Start reading at [Commands].
package ceph

import (
	"context"
	"fmt"
	"io"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/ceph"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/core/units"
)

// Commands returns the top-level commands for Ceph.
func Commands(env *command.Env) []*cobra.Command {
	return []*cobra.Command{cephCommand(env)}
}

func cephCommand(env *command.Env) *cobra.Command {
	return command.Group("ceph", "Manage the Ceph cluster", "  sauh ceph setup --osd /dev/sdb\n  sauh ceph status",
		cephSetupCommand(env), cephStatus(env), cephHealth(env), cephCrush(env), cephWhere(env), cephInstall(env),
		cephInit(env),
		cephDaemon(env, "mon", "monitor", "Manage Ceph monitors (a majority must be running)"),
		cephDaemon(env, "mgr", "manager", "Manage Ceph managers (one active, the others on standby)"),
		cephOSD(env), cephPool(env), cephFlags(env), cephLog(env), cephConf(env),
		cephStart(env), cephStop(env), cephRestart(env), cephForget(env), cephPurge(env))
}

func cephStatus(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "status", Short: "Show Ceph status and health problems", Example: "  sauh ceph status",
		Args: command.Args(),
		Long: "This node needs the Ceph tools, /etc/ceph/ceph.conf and the admin keyring. They are already in " +
			"place\nif Sauh created the Ceph cluster. The JSON output is Ceph's own status report.",
	}
	out := env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		response, err := c.CephStatus(ctx)
		if err != nil {
			return err
		}
		s, err := ceph.ParseStatus(response)
		if err != nil {
			return err
		}
		return out.Print(response, func(w io.Writer) { cephTable(w, s) })
	})
	return cmd
}

func cephTable(w io.Writer, s ceph.Status) {
	rows := [][]string{
		{"health", s.Health},
		{"monitors", strings.Join(s.Quorum, ", ")},
		{"OSDs", fmt.Sprintf("%d of %d up", s.Up, s.OSDs)},
		{"data", fmt.Sprintf("%d of %d placement groups clean", s.Clean, s.PGs)},
	}
	for _, reason := range s.Reasons {
		rows = append(rows, []string{"problem", reason})
	}
	if s.Up < s.OSDs {
		rows = append(rows, []string{"hint", "an OSD that was stopped or crashed repeatedly stays down: find it with " +
			"'sauh ceph crush', check its disk, then run 'sauh ceph start osd.ID --node NODE'"})
	}
	output.Table(w, rows...)
}

// initFlags adds the flags for a new Ceph cluster.
func initFlags(cmd *cobra.Command, r *api.CephInit) {
	f := cmd.Flags()
	f.StringVar(&r.Network, "network", "", "public network for monitors, OSDs and guest disk I/O, "+
		"such as 10.0.2.0/24 (default: the nodes' cluster network)")
	f.StringVar(&r.ClusterNetwork, "cluster-network", "", "separate network for replication between OSDs")
	f.IntVar(&r.Size, "size", 3, "number of replicas, each on a different node")
	f.IntVar(&r.MinSize, "min-size", 2, "minimum number of replicas required for writes")
	f.BoolVar(&r.Small, "small", false, "reduce manager and OSD memory use, for labs or hosts with less than 16 GiB")
}

func cephInit(env *command.Env) *cobra.Command {
	var r api.CephInit
	cmd := &cobra.Command{
		Use: "init", Short: "Create the initial Ceph configuration and keys",
		Example: "  sauh ceph init --network 10.0.2.0/24\n  sauh ceph mon create", Args: command.Args(),
		Long: "Create the initial Ceph configuration and keys. 'sauh ceph setup' runs this and all later steps.",
	}
	initFlags(cmd, &r)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		if err := c.InitCeph(ctx, client.LocalNode, r); err != nil {
			return err
		}
		env.Say("Ceph initialized; next, run 'sauh ceph mon create' on three nodes")
		return nil
	})
	return cmd
}

// cephTask completes a command that starts a task on --node and waits for it. message returns the success message.
func cephTask(env *command.Env, cmd *cobra.Command, what string, message func(node string, args []string) string,
	start func(ctx context.Context, c *client.Client, node string, args []string) (string, error),
) *cobra.Command {
	node := cmd.Flags().String("node", "", "node name (default: the local node)")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		at := *node
		if at == "" {
			st, err := c.ClusterStatus(ctx)
			if err != nil {
				return err
			}
			at = st.Local
		}
		upid, err := start(ctx, c, at, args)
		if err != nil {
			return err
		}
		if err := env.WaitTask(ctx, c, upid, what+" on "+at, nil); err != nil {
			return err
		}
		env.Say("%s", message(at, args))
		return nil
	})
	return cmd
}

func cephDaemon(env *command.Env, kind, name, short string) *cobra.Command {
	create := &cobra.Command{
		Use: "create", Short: "Create a Ceph " + name, Example: "  sauh ceph " + kind + " create --node n2",
		Args: command.Args(),
	}
	destroy := &cobra.Command{
		Use: "destroy", Short: "Destroy a Ceph " + name, Example: "  sauh ceph " + kind + " destroy --node n2",
		Args: command.Args(),
	}
	return command.Group(kind, short, "  sauh ceph "+kind+" create --node n2",
		cephTask(env, create, "creation of the "+name, func(node string, _ []string) string {
			return "node " + node + " now has a " + name
		},
			func(ctx context.Context, c *client.Client, node string, _ []string) (string, error) {
				return c.CreateCephDaemon(ctx, node, kind)
			}),
		cephTask(env, destroy, "removal of the "+name, func(node string, _ []string) string {
			return "node " + node + ": " + name + " removed"
		},
			func(ctx context.Context, c *client.Client, node string, _ []string) (string, error) {
				return c.DestroyCephDaemon(ctx, node, kind)
			}))
}

// diskSize parses the size of an OSD file; "" is 0.
func diskSize(cmd *cobra.Command, text string) (int64, error) {
	if text == "" {
		return 0, nil
	}
	if strings.Trim(text, "0123456789.") == "" {
		return 0, command.UsageError(cmd, "size %s has no unit: use M, G or T, such as %sG for GiB", text, text)
	}
	return units.ParseBytes(text)
}

func cephOSD(env *command.Env) *cobra.Command {
	create := &cobra.Command{
		Use: "create PATH", Short: "Create an OSD on a whole disk or in a new file", Args: command.Args("PATH"),
		Long: "The disk must be empty. File-backed OSDs are intended for labs: the file is sparse, " +
			"and --size sets\nits size.",
		Example: "  sauh ceph osd create /dev/sdb --node n2\n  sauh ceph osd create /var/lib/ceph/disk --size 8G",
	}
	size := create.Flags().String("size", "", "size of the new file, such as 8G")
	destroy := &cobra.Command{
		Use: "destroy ID", Short: "Destroy an OSD whose data has been moved to other OSDs",
		Example: "  sauh ceph osd out 2\n  sauh ceph osd destroy 2 --node n3", Args: command.Args("ID"),
	}
	wipe := destroy.Flags().Bool("cleanup", false, "wipe the disk so that it can be reused")
	force := destroy.Flags().Bool("force", false, "destroy the OSD even if some data has no other replica")
	return command.Group("osd", "Manage Ceph OSDs", "  sauh ceph osd create /dev/sdb --node n2", cephScrub(env),
		cephOSDIn(env, "in", "Mark an OSD in, so that it stores data again", true),
		cephOSDIn(env, "out", "Mark an OSD out and move its data to other OSDs", false),
		cephTask(env, create, "creation of the OSD", func(node string, args []string) string {
			return "node " + node + " now has an OSD on " + args[0]
		},
			func(ctx context.Context, c *client.Client, node string, args []string) (string, error) {
				bytes, err := diskSize(create, *size)
				if err != nil {
					return "", err
				}
				return c.CreateCephOSD(ctx, node, args[0], bytes)
			}),
		cephTask(env, destroy, "removal of the OSD", func(node string, args []string) string {
			return "node " + node + ": osd." + strings.TrimPrefix(args[0], "osd.") + " removed"
		},
			func(ctx context.Context, c *client.Client, node string, args []string) (string, error) {
				id, err := osdID(destroy, args[0])
				if err != nil {
					return "", err
				}
				return c.DestroyCephOSD(ctx, node, id, *wipe, *force)
			}))
}

func cephOSDIn(env *command.Env, word, short string, in bool) *cobra.Command {
	cmd := &cobra.Command{
		Use: word + " ID", Short: short, Example: "  sauh ceph osd " + word + " 2", Args: command.Args("ID"),
	}
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		id, err := osdID(cmd, args[0])
		if err != nil {
			return err
		}
		if err := c.SetCephOSD(ctx, id, in); err != nil {
			return err
		}
		env.Say("osd.%d marked %s; run 'sauh ceph status' to follow the rebalancing", id, word)
		return nil
	})
	return cmd
}

func osdID(cmd *cobra.Command, text string) (int, error) {
	id, err := strconv.Atoi(strings.TrimPrefix(text, "osd."))
	if err != nil || id < 0 {
		return 0, command.UsageError(cmd, "invalid OSD ID %q: expected a number", text)
	}
	return id, nil
}

func cephForget(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "forget NODE", Short: "Remove a permanently failed node from Ceph", Example: "  sauh ceph forget n3",
		Args: command.Args("NODE"),
		Long: "Remove the node's OSDs, manager and monitor from the Ceph maps, and its address from ceph.conf.\n" +
			"For a node that is still running, use 'sauh ceph osd destroy', 'mgr destroy' and 'mon destroy'.",
	}
	force := cmd.Flags().Bool("force", false,
		"remove the node even if it holds the only replica of some data (that data is lost)")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		upid, err := c.ForgetCephNode(ctx, args[0], *force)
		if err != nil {
			return err
		}
		if err := env.WaitTask(ctx, c, upid, "removal from Ceph of node "+args[0], nil); err != nil {
			return err
		}
		env.Say("node %s removed from Ceph", args[0])
		return nil
	})
	return cmd
}

func cephPool(env *command.Env) *cobra.Command {
	var p api.CephPool
	create := &cobra.Command{
		Use: "create NAME", Short: "Create a Ceph pool and a storage for guest disks",
		Example: "  sauh ceph pool create vms --size 3 --min-size 2", Args: command.Args("NAME"),
	}
	f := create.Flags()
	f.IntVar(&p.Size, "size", 3, "number of replicas, each on a different node")
	f.IntVar(&p.MinSize, "min-size", 2, "minimum number of replicas required for writes")
	f.IntVar(&p.PGs, "pgs", 32, "initial number of placement groups, a power of 2; Ceph adjusts it automatically")
	none := f.Bool("no-storage", false, "do not add a storage for the pool")
	destroy := &cobra.Command{
		Use: "destroy NAME", Short: "Destroy a Ceph pool", Args: command.Args("NAME"),
		Example: "  sauh ceph pool destroy vms --remove-storages",
	}
	storages := destroy.Flags().Bool("remove-storages", false, "also remove the storages that use the pool")
	force := destroy.Flags().Bool("force", false, "destroy the pool even if it contains images (they are lost)")
	return command.Group("pool", "Manage Ceph pools", "  sauh ceph pool create vms", cephPoolList(env),
		cephTask(env, create, "creation of the pool", func(_ string, args []string) string {
			return "pool " + args[0] + " created"
		},
			func(ctx context.Context, c *client.Client, node string, args []string) (string, error) {
				p.Name, p.Storage = args[0], !*none
				return c.CreateCephPool(ctx, node, p)
			}),
		cephTask(env, destroy, "removal of the pool", func(_ string, args []string) string {
			return "pool " + args[0] + " removed"
		},
			func(ctx context.Context, c *client.Client, node string, args []string) (string, error) {
				return c.DestroyCephPool(ctx, node, args[0], *storages, *force)
			}))
}
