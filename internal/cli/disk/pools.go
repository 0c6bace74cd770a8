package disk

import (
	"context"
	"fmt"
	"io"
	"path"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/core/units"
)

func zfsCommand(env *command.Env) *cobra.Command {
	p := &api.NewDiskPool{Kind: api.PoolZFS}
	create := createCommand(env, "ZFS pool", p)
	create.Use, create.Args = "create NAME DEVICE...", func(cmd *cobra.Command, args []string) error {
		return command.Args("NAME", "DEVICE")(cmd, args[:min(2, len(args))])
	}
	create.Example += "\n  sauh disk zfs create tank /dev/sdb /dev/sdc --raid mirror --add-storage --node n2"
	f := create.Flags()
	f.StringVar(&p.RAIDLevel, "raid", "single",
		"single, mirror, raid10, raidz, raidz2, raidz3, draid, draid2 or draid3")
	f.IntVar(&p.Ashift, "ashift", 12, "sector size as a power of two, from 9 to 16")
	f.StringVar(&p.Compression, "compression", "on", "on, off, gzip, lz4, lzjb, zle or zstd")
	f.StringVar(&p.DRAID, "draid-config", "", "dRAID layout, such as data=4,spares=1")
	list := listCommand(env, "disk zfs", "List a node's ZFS pools", (*client.Client).ZFSPools,
		[]string{"POOL", "HEALTH", "SIZE", "ALLOCATED", "FREE"}, func(p api.ZFSPool) []string {
			return []string{
				p.Name, p.Health, units.FormatBytes(p.Size), units.FormatBytes(p.Alloc), units.FormatBytes(p.Free),
			}
		})
	return command.Group("zfs", "Manage ZFS pools", create.Example,
		list, zfsStatus(env), create, destroyCommand(env, "ZFS pool", api.PoolZFS))
}

func lvmCommand(env *command.Env) *cobra.Command {
	create := createCommand(env, "volume group", &api.NewDiskPool{Kind: api.PoolLVM})
	list := listCommand(env, "disk lvm", "List a node's volume groups", (*client.Client).VolumeGroups,
		[]string{"GROUP", "SIZE", "FREE", "VOLUMES", "DEVICES"}, func(g api.VolumeGroup) []string {
			var devices []string
			for _, d := range g.Devices {
				devices = append(devices, d.Name)
			}
			return []string{
				g.Name, units.FormatBytes(g.Size), units.FormatBytes(g.Free), strconv.FormatInt(g.Volumes, 10),
				strings.Join(devices, ","),
			}
		})
	return command.Group("lvm", "Manage LVM volume groups", create.Example,
		list, create, destroyCommand(env, "volume group", api.PoolLVM))
}

func thinCommand(env *command.Env) *cobra.Command {
	create := createCommand(env, "thin pool", &api.NewDiskPool{Kind: api.PoolLVMThin})
	list := listCommand(env, "disk lvmthin", "List a node's thin pools", (*client.Client).ThinPools,
		[]string{"POOL", "GROUP", "SIZE", "USED", "METADATA SIZE", "METADATA USED"}, func(p api.ThinPool) []string {
			return []string{
				p.Name, p.Group, units.FormatBytes(p.Size), units.FormatBytes(p.Used),
				units.FormatBytes(p.MetadataSize),
				units.FormatBytes(p.MetadataUsed),
			}
		})
	return command.Group("lvmthin", "Manage LVM thin pools", create.Example,
		list, create, destroyCommand(env, "thin pool", api.PoolLVMThin))
}

func directoryCommand(env *command.Env) *cobra.Command {
	p := &api.NewDiskPool{Kind: api.PoolDirectory}
	create := createCommand(env, "directory", p)
	create.Flags().StringVar(&p.Filesystem, "filesystem", "ext4", "ext4 or xfs")
	list := listCommand(env, "disk directory", "List a node's directories", (*client.Client).DiskDirectories,
		[]string{"NAME", "PATH", "FILE SYSTEM", "DEVICE"}, func(d api.DiskDirectory) []string {
			return []string{path.Base(d.Path), d.Path, d.Type, d.Device}
		})
	return command.Group("directory", "Manage file systems that are mounted below /mnt/pve", create.Example,
		list, create, destroyCommand(env, "directory", api.PoolDirectory))
}

// createCommand returns a command that completes p from its arguments. The caller may add flags that set more of p.
func createCommand(env *command.Env, noun string, p *api.NewDiskPool) *cobra.Command {
	cmd := &cobra.Command{
		Use: "create NAME DEVICE", Short: "Create a " + noun + " on unused disk space",
		Args:    command.Args("NAME", "DEVICE"),
		Example: fmt.Sprintf("  sauh disk %s create data /dev/sdb --add-storage", p.Kind),
	}
	cmd.Flags().BoolVar(&p.AddStorage, "add-storage", false,
		"also add a storage with this name, or add the node to that storage")
	node := nodeFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		p.Name, p.Devices = args[0], args[1:]
		upid, err := c.CreateDiskPool(ctx, *node, *p)
		if err != nil {
			return err
		}
		return waitAndReport(ctx, env, c, upid, "creation of "+noun+" "+p.Name, noun+" "+p.Name+" created")
	})
	return cmd
}

func destroyCommand(env *command.Env, noun string, kind api.DiskPoolKind) *cobra.Command {
	cmd := &cobra.Command{
		Use: "destroy NAME", Short: "Destroy a " + noun + " that holds no guest volumes", Args: command.Args("NAME"),
		Example: fmt.Sprintf("  sauh disk %s destroy data --remove-storage --wipe", kind),
	}
	r := api.DiskPoolRemoval{Kind: kind}
	cmd.Flags().BoolVar(&r.CleanupConfig, "remove-storage", false, "also remove its storage from the node")
	cmd.Flags().BoolVar(&r.CleanupDisks, "wipe", false, "also wipe its disks, so that they can be used again")
	if kind == api.PoolLVMThin {
		cmd.Flags().StringVar(&r.Group, "volume-group", "", "the pool's volume group (default: NAME)")
	}
	node, confirm := nodeFlag(cmd), confirmFlag(env, cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		if r.Name = args[0]; kind == api.PoolLVMThin && r.Group == "" {
			r.Group = r.Name
		}
		what := noun + " " + r.Name
		if err := confirm("Destroy "+what, *node); err != nil {
			return err
		}
		upid, err := c.DestroyDiskPool(ctx, *node, r)
		if err != nil {
			return err
		}
		return waitAndReport(ctx, env, c, upid, "removal of "+what, what+" destroyed")
	})
	return cmd
}

func zfsStatus(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "status NAME", Short: "Show the health and devices of a ZFS pool", Example: "  sauh disk zfs status tank",
		Args: command.Args("NAME"),
	}
	node, out := nodeFlag(cmd), env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		st, err := c.ZFSStatus(ctx, *node, args[0])
		if err != nil {
			return err
		}
		return out.Print(st, func(w io.Writer) {
			for _, field := range [][2]string{
				{"state", st.State},
				{"status", st.Status},
				{"action", st.Action},
				{"scan", st.Scan},
				{"errors", st.Errors},
			} {
				if field[1] != "" {
					fmt.Fprintf(w, "%s: %s\n", field[0], output.Escape(field[1]))
				}
			}
			fmt.Fprintln(w)
			header := [][]string{{"DEVICE", "STATE", "READ", "WRITE", "CHECKSUM", "MESSAGE"}}
			output.Table(w, appendDevices(header, st.Children, "")...)
		})
	})
	return cmd
}

func appendDevices(rows [][]string, tree []api.ZFSDevice, indent string) [][]string {
	for _, d := range tree {
		rows = append(rows, []string{
			indent + d.Name, d.State, strconv.FormatInt(d.Read, 10), strconv.FormatInt(d.Write, 10),
			strconv.FormatInt(d.Checksum, 10), d.Message,
		})
		rows = appendDevices(rows, d.Children, indent+"  ")
	}
	return rows
}
