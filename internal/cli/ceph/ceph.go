// Package ceph implements `sauh ceph`, which sets up, inspects and maintains the Ceph cluster on the nodes.
// Start reading at [Commands].
package ceph

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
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
	return command.Group("ceph", "Make and look after the Ceph that keeps guests' disks", "  sauh ceph setup --osd /dev/sdb\n  sauh ceph status",
		cephSetupCommand(env), cephStatus(env), cephHealth(env), cephCrush(env), cephWhere(env), cephInstall(env), cephInit(env),
		cephDaemon(env, "mon", "monitor", "Make or remove monitors, of which a majority must run"),
		cephDaemon(env, "mgr", "manager", "Make or remove managers, of which one works and the others stand by"),
		cephOSD(env), cephPool(env), cephConf(env), cephRestart(env), cephForget(env), cephPurge(env))
}

func cephStatus(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "status", Short: "Show how Ceph is, and what is wrong", Example: "  sauh ceph status", Args: command.Args(),
		Long: "This node needs Ceph's programs, /etc/ceph/ceph.conf and the admin's keyring; a Ceph that Sauh made has put them there. JSON is what Ceph itself says.",
	}
	out := env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		answer, err := c.CephStatus(ctx)
		if err != nil {
			return err
		}
		s, err := ceph.ParseStatus(answer)
		if err != nil {
			return err
		}
		return out.Print(answer, func(w io.Writer) { cephTable(w, s) })
	})
	return cmd
}

func cephTable(w io.Writer, s ceph.Status) {
	rows := [][]string{
		{"health", s.Health},
		{"monitors", strings.Join(s.Quorum, ", ")},
		{"OSDs", fmt.Sprintf("%d of %d up", s.Up, s.OSDs)},
		{"data", fmt.Sprintf("%d of %d placement groups have all copies", s.Clean, s.PGs)},
	}
	for _, reason := range s.Reasons {
		rows = append(rows, []string{"wrong", reason})
	}
	output.Table(w, rows...)
}

// cephPackages are what a node of Ceph needs, and QEMU to open its images.
const cephPackages = "ceph-mon ceph-mgr ceph-osd ceph-common qemu-block-extra"

func cephInstall(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "install", Short: "Install Ceph's programs on this node", Example: "  sauh ceph install", Args: command.Args(),
		Long: "It runs apt-get as root for the packages " + cephPackages + ".",
	}
	dry := cmd.Flags().Bool("dry-run", false, "print the command and run nothing")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		argv := append([]string{"apt-get", "install", "--yes", "--no-install-recommends"}, strings.Fields(cephPackages)...)
		if *dry {
			env.Say("%s", strings.Join(argv, " "))
			return nil
		}
		run := exec.CommandContext(cmd.Context(), argv[0], argv[1:]...)
		run.Env = append(os.Environ(), "DEBIAN_FRONTEND=noninteractive")
		run.Stdout, run.Stderr = env.Stdout, env.Stderr
		if err := run.Run(); err != nil {
			return fmt.Errorf("install %s: %w: run it as root; where there is no apt-get, install Ceph's monitor, manager and OSD by hand", cephPackages, err)
		}
		return nil
	}
	return cmd
}

// initFlags are those of a new cluster of Ceph.
func initFlags(cmd *cobra.Command, r *api.CephInit) {
	f := cmd.Flags()
	f.StringVar(&r.Network, "network", "", "the network of monitors, OSDs and guests' disks, such as 10.0.2.0/24 (default: the nodes' cluster network)")
	f.StringVar(&r.ClusterNetwork, "cluster-network", "", "another network for the copies between OSDs")
	f.IntVar(&r.Size, "size", 3, "copies of all data, each on another node")
	f.IntVar(&r.MinSize, "min-size", 2, "copies without which nothing is written")
	f.BoolVar(&r.Small, "small", false, "little memory for managers and OSDs: for a laboratory, or machines with less than 16 GiB")
}

func cephInit(env *command.Env) *cobra.Command {
	var r api.CephInit
	cmd := &cobra.Command{
		Use: "init", Short: "Begin a cluster of Ceph: its configuration and its keys", Example: "  sauh ceph init --network 10.0.2.0/24\n  sauh ceph mon create", Args: command.Args(),
		Long: "'sauh ceph setup' does this and all that follows.",
	}
	initFlags(cmd, &r)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		if err := c.InitCeph(ctx, client.LocalNode, r); err != nil {
			return err
		}
		env.Say("Ceph is begun: make monitors on three nodes now, with 'sauh ceph mon create' on each")
		return nil
	})
	return cmd
}

// cephTask is a command that starts a task on --node and waits for it; did says what is done then.
func cephTask(env *command.Env, cmd *cobra.Command, what string, did func(node string, args []string) string,
	start func(ctx context.Context, c *client.Client, node string, args []string) (string, error),
) *cobra.Command {
	node := cmd.Flags().String("node", "", "the node (default: this one)")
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
		env.Say("%s", did(at, args))
		return nil
	})
	return cmd
}

func cephDaemon(env *command.Env, kind, name, short string) *cobra.Command {
	create := &cobra.Command{Use: "create", Short: "Make a node's " + name, Example: "  sauh ceph " + kind + " create --node n2", Args: command.Args()}
	destroy := &cobra.Command{Use: "destroy", Short: "Remove a node's " + name, Example: "  sauh ceph " + kind + " destroy --node n2", Args: command.Args()}
	return command.Group(kind, short, "  sauh ceph "+kind+" create --node n2",
		cephTask(env, create, "new "+name, func(node string, _ []string) string { return "node " + node + " has a " + name },
			func(ctx context.Context, c *client.Client, node string, _ []string) (string, error) {
				return c.CreateCephDaemon(ctx, node, kind)
			}),
		cephTask(env, destroy, "end of the "+name, func(node string, _ []string) string { return "node " + node + " has no " + name + " any more" },
			func(ctx context.Context, c *client.Client, node string, _ []string) (string, error) {
				return c.DestroyCephDaemon(ctx, node, kind)
			}))
}

// diskSize reads --size of a file for an OSD; "" is 0.
func diskSize(cmd *cobra.Command, text string) (int64, error) {
	if text == "" {
		return 0, nil
	}
	if strings.Trim(text, "0123456789.") == "" {
		return 0, command.UsageError(cmd, "the size %s has no unit: write %sG for GiB, or M, or T", text, text)
	}
	return units.ParseBytes(text)
}

func cephOSD(env *command.Env) *cobra.Command {
	create := &cobra.Command{
		Use: "create PATH", Short: "Make an OSD of a whole disk, or of a new file", Args: command.Args("PATH"),
		Long:    "A disk with anything on it is refused. A file is for a laboratory: it is as large as --size says and takes room when it is written to.",
		Example: "  sauh ceph osd create /dev/sdb --node n2\n  sauh ceph osd create /var/lib/ceph/disk --size 8G",
	}
	size := create.Flags().String("size", "", "of a new file: 8G")
	destroy := &cobra.Command{
		Use: "destroy ID", Short: "Remove an OSD whose data is elsewhere", Example: "  sauh ceph osd out 2\n  sauh ceph osd destroy 2 --node n3", Args: command.Args("ID"),
	}
	wipe := destroy.Flags().Bool("cleanup", false, "erase its disk, so that it can be used again")
	force := destroy.Flags().Bool("force", false, "do so even if some data has no other copies")
	return command.Group("osd", "Make or remove OSDs, the disks of Ceph", "  sauh ceph osd create /dev/sdb --node n2",
		cephOSDIn(env, "in", "Have an OSD take data again", true), cephOSDIn(env, "out", "Have an OSD give all its data to the others", false),
		cephTask(env, create, "new OSD", func(node string, args []string) string { return "node " + node + " has an OSD on " + args[0] },
			func(ctx context.Context, c *client.Client, node string, args []string) (string, error) {
				bytes, err := diskSize(create, *size)
				if err != nil {
					return "", err
				}
				return c.CreateCephOSD(ctx, node, args[0], bytes)
			}),
		cephTask(env, destroy, "end of the OSD", func(node string, args []string) string {
			return "node " + node + " does not have osd." + strings.TrimPrefix(args[0], "osd.") + " any more"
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
	cmd := &cobra.Command{Use: word + " ID", Short: short, Example: "  sauh ceph osd " + word + " 2", Args: command.Args("ID")}
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		id, err := osdID(cmd, args[0])
		if err != nil {
			return err
		}
		if err := c.SetCephOSD(ctx, id, in); err != nil {
			return err
		}
		env.Say("osd.%d is %s: 'sauh ceph status' shows when all data has all its copies again", id, word)
		return nil
	})
	return cmd
}

func osdID(cmd *cobra.Command, text string) (int, error) {
	id, err := strconv.Atoi(strings.TrimPrefix(text, "osd."))
	if err != nil || id < 0 {
		return 0, command.UsageError(cmd, "%q is no OSD: write its number", text)
	}
	return id, nil
}

func cephForget(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "forget NODE", Short: "Take a node that is lost for good out of Ceph", Example: "  sauh ceph forget n3", Args: command.Args("NODE"),
		Long: "Its OSDs, its manager and its monitor go from Ceph's maps, and its address from ceph.conf. For a node that still runs use 'sauh ceph osd destroy', 'mgr destroy' and 'mon destroy'.",
	}
	force := cmd.Flags().Bool("force", false, "do so even if it had data that no other node has, which is lost")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		upid, err := c.ForgetCephNode(ctx, args[0], *force)
		if err != nil {
			return err
		}
		if err := env.WaitTask(ctx, c, upid, "Ceph without "+args[0], nil); err != nil {
			return err
		}
		env.Say("Ceph has nothing on node %s any more", args[0])
		return nil
	})
	return cmd
}

func cephPool(env *command.Env) *cobra.Command {
	var p api.CephPool
	create := &cobra.Command{
		Use: "create NAME", Short: "Make a pool for guests' disks, and a storage of it", Example: "  sauh ceph pool create vms --size 3 --min-size 2", Args: command.Args("NAME"),
	}
	f := create.Flags()
	f.IntVar(&p.Size, "size", 3, "copies, each on another node")
	f.IntVar(&p.MinSize, "min-size", 2, "copies without which nothing is written")
	f.IntVar(&p.PGs, "pgs", 32, "placement groups, a power of 2; Ceph changes them by itself")
	none := f.Bool("no-storage", false, "make the pool alone")
	destroy := &cobra.Command{
		Use: "destroy NAME", Short: "Remove a pool", Args: command.Args("NAME"), Example: "  sauh ceph pool destroy vms --remove-storages",
	}
	storages := destroy.Flags().Bool("remove-storages", false, "remove the storages on it as well")
	force := destroy.Flags().Bool("force", false, "do so even if there are images on it, which are lost")
	return command.Group("pool", "Make, list and remove pools", "  sauh ceph pool create vms", cephPoolList(env),
		cephTask(env, create, "new pool", func(_ string, args []string) string { return "pool " + args[0] + " is there" },
			func(ctx context.Context, c *client.Client, node string, args []string) (string, error) {
				p.Name, p.Storage = args[0], !*none
				return c.CreateCephPool(ctx, node, p)
			}),
		cephTask(env, destroy, "end of the pool", func(_ string, args []string) string { return "pool " + args[0] + " is removed" },
			func(ctx context.Context, c *client.Client, node string, args []string) (string, error) {
				return c.DestroyCephPool(ctx, node, args[0], *storages, *force)
			}))
}
