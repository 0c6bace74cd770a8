package vm

import (
	"context"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/units"
)

func ctMount(env guestEnv) *cobra.Command {
	return &cobra.Command{
		Use: "mount VMID", Short: "Mount a container's file systems on its node",
		Long: `Run this on the container's node. The container may be running. It is locked until 'sauh ct unmount',
and the mount also ends when the agent stops.`,
		Example: "  sauh ct mount 200\n  ls /var/lib/lxc/200/rootfs", Args: command.Args("VMID"),
		RunE: onGuest(env, func(ctx context.Context, c *client.Client, node string, id model.VMID) error {
			status, err := c.ClusterStatus(ctx)
			if err != nil {
				return err
			}
			if status.Local != node { // the printed path must be valid on this host
				return fmt.Errorf("container %d is on node %s; run the command there", id, node)
			}
			path, err := c.MountContainer(ctx, node, id)
			if err == nil {
				env.Say("mounted CT %d in '%s'", id, path) // Proxmox VE's wording, from which scripts parse the path
			}
			return err
		}),
	}
}

func ctUnmount(env guestEnv) *cobra.Command {
	return &cobra.Command{
		Use: "unmount VMID", Short: "Unmount a container's file systems from its node, and unlock it",
		Example: "  sauh ct unmount 200", Args: command.Args("VMID"),
		RunE: volumeTask(env, "unmount", func(ctx context.Context, c *client.Client, g model.Guest) (string, error) {
			return c.UnmountContainer(ctx, g.Node, g.VMID)
		}),
	}
}

func ctTrim(env guestEnv) *cobra.Command {
	cmd := &cobra.Command{
		Use: "fstrim VMID", Short: "Return the unused blocks of a container's volumes to their storages",
		Long:    "The container may be running. Bind mounts and read-only volumes are skipped.",
		Example: "  sauh ct fstrim 200", Args: command.Args("VMID"),
	}
	rootOnly := cmd.Flags().Bool("ignore-mountpoints", false, "trim only the root volume")
	cmd.RunE = volumeTask(env, "trim", func(ctx context.Context, c *client.Client, g model.Guest) (string, error) {
		return c.TrimContainer(ctx, g.Node, g.VMID, *rootOnly)
	})
	return cmd
}

func ctFsck(env guestEnv) *cobra.Command {
	var r api.FsckRequest
	cmd := &cobra.Command{
		Use: "fsck VMID", Short: "Check and repair a file system of a stopped container",
		Long:    "Without --repair, only the repairs that are always safe are made.",
		Example: "  sauh ct fsck 200 --force\n  sauh ct fsck 200 --device mp0", Args: command.Args("VMID"),
	}
	cmd.Flags().StringVar(&r.Volume, "device", "rootfs", "volume to check, such as mp0")
	cmd.Flags().BoolVar(&r.Force, "force", false, "also check a file system that is marked as clean")
	cmd.Flags().BoolVar(&r.Repair, "repair", false, "also make the repairs that can lose files")
	cmd.RunE = volumeTask(env, "check", func(ctx context.Context, c *client.Client, g model.Guest) (string, error) {
		return c.CheckContainer(ctx, g.Node, g.VMID, r)
	})
	return cmd
}

// volumeTask waits for a task, and prints its results and warnings.
func volumeTask(
	env guestEnv, what string, start func(context.Context, *client.Client, model.Guest) (string, error),
) func(*cobra.Command, []string) error {
	return onGuest(env, func(ctx context.Context, c *client.Client, node string, id model.VMID) error {
		upid, err := start(ctx, c, model.Guest{Node: node, VMID: id})
		if err != nil {
			return err
		}
		return env.PrintTask(ctx, c, upid, fmt.Sprintf("%s of container %d",
			what, id), func(line string) (string, bool) {
			_, result, ok := strings.Cut(line, "INFO: ")
			return result, ok
		})
	})
}

func ctDF(env guestEnv) *cobra.Command {
	cmd := &cobra.Command{
		Use: "df VMID", Short: "Show the size and use of a container's file systems",
		Example: "  sauh ct df 200", Args: command.Args("VMID"),
	}
	out := env.OutputFlag(cmd)
	cmd.RunE = onGuest(env, func(ctx context.Context, c *client.Client, node string, id model.VMID) error {
		all, err := c.ContainerSpace(ctx, node, id)
		if err != nil {
			return err
		}
		rows := [][]string{{"NAME", "VOLUME", "SIZE", "USED", "AVAILABLE", "PATH"}}
		for _, s := range all {
			rows = append(rows, []string{
				s.Key, s.Volume, units.FormatBytes(s.Total), units.FormatBytes(s.Used), units.FormatBytes(s.Available),
				s.Path,
			})
		}
		return out.Print(all, func(w io.Writer) { output.Table(w, rows...) })
	})
	return cmd
}
