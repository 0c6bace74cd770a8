package vm

import (
	"context"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// diskCommands returns the commands that act on all disks of a guest.
func diskCommands(env guestEnv) []*cobra.Command {
	return []*cobra.Command{
		snapshotCommand(env), snapshotsCommand(env), rollbackCommand(env), cloneCommand(env), templateCommand(env),
		unlockCommand(env), reattachCommand(env), vmDisk(env),
	}
}

// guestTaskWithArgs completes a command that starts a task on a guest and waits for it. more names the arguments after
// VMID, which are passed to start. result completes the message "guest 100 …".
func guestTaskWithArgs(env guestEnv, cmd *cobra.Command, verb string, more []string, result func(args []string) string,
	start func(ctx context.Context, c *client.Client, node string, id model.VMID, args []string) (string, error),
) *cobra.Command {
	noWait := cmd.Flags().Bool("no-wait", false, "print the task ID and return without waiting")
	cmd.Args = command.Args(append([]string{"VMID"}, more...)...)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		return onGuest(env, func(ctx context.Context, c *client.Client, node string, id model.VMID) error {
			upid, err := start(ctx, c, node, id, args[1:])
			if err != nil {
				return err
			}
			if *noWait {
				env.Say("%s", upid)
				return nil
			}
			if err := env.WaitTask(ctx, c, upid, fmt.Sprintf("%s of %s %d", verb, env.guestNoun(), id),
				nil); err != nil {
				return err
			}
			env.Say("%s %d %s", env.guestNoun(), id, result(args[1:]))
			return nil
		})(cmd, args)
	}
	return cmd
}

func fixedResult(text string) func([]string) string { return func([]string) string { return text } }

func snapshotCommand(env guestEnv) *cobra.Command {
	var r api.SnapshotRequest
	cmd := &cobra.Command{
		Use: "snapshot VMID NAME", Short: "Create a snapshot of all disks of a guest",
		Long: "All disks are captured at the same point in time, and a running guest keeps running. With agent: 1,\n" +
			"its file systems are flushed first. With --vmstate, its memory is saved too, so that it resumes " +
			"from\nthat state after a rollback.",
		Example: "  sauh vm snapshot 100 before-upgrade --vmstate\n  sauh vm rollback 100 before-upgrade",
	}
	if env.isContainer() {
		cmd.Long = "All volumes are captured at the same point in time, and a running container keeps running. Bind\n" +
			"mounts and the state of its processes are not included."
		cmd.Example = strings.Replace(cmd.Example, " --vmstate", "", 1)
	} else {
		cmd.Flags().BoolVar(&r.Memory, "vmstate", false, "include the memory of a running guest")
	}
	cmd.Flags().StringVar(&r.Description, "description", "", "description")
	return guestTaskWithArgs(env, cmd, "snapshot", []string{"NAME"}, func(args []string) string {
		return "snapshot created: " + args[0]
	},
		func(ctx context.Context, c *client.Client, node string, id model.VMID, args []string) (string, error) {
			r.Name = args[0]
			return c.CreateSnapshot(ctx, node, id, r)
		})
}

func snapshotsCommand(env guestEnv) *cobra.Command {
	cmd := &cobra.Command{
		Use: "snapshots VMID", Short: "List or delete a guest's snapshots",
		Example: "  sauh vm snapshots 100\n  sauh vm snapshots delete 100 before-upgrade", Args: command.Args("VMID"),
	}
	out := env.OutputFlag(cmd)
	cmd.RunE = onGuest(env, func(ctx context.Context, c *client.Client, node string, id model.VMID) error {
		list, err := c.Snapshots(ctx, node, id)
		if err != nil {
			return err
		}
		return out.Print(list, func(w io.Writer) {
			rows := [][]string{{"NAME", "PARENT", "CREATED", "MEMORY", "DESCRIPTION"}}
			for _, s := range list {
				name := s.Name
				if s.State != "" {
					name += " (" + s.State + ")"
				}
				rows = append(rows, []string{
					name, s.Parent, env.FormatTime(s.Time), output.YesNo(s.Memory == 1), s.Description,
				})
			}
			if env.isContainer() {
				for i := range rows {
					rows[i] = slices.Delete(rows[i], 3, 4) // MEMORY
				}
			}
			output.Table(w, rows...)
		})
	})
	cmd.AddCommand(snapshotDeleteCommand(env))
	return cmd
}

func snapshotDeleteCommand(env guestEnv) *cobra.Command {
	force := false
	cmd := &cobra.Command{
		Use: "delete VMID NAME", Short: "Delete a snapshot at any position in the snapshot tree",
		Example: "  sauh vm snapshots delete 100 before-upgrade",
	}
	cmd.Flags().BoolVar(&force, "force", false,
		"remove the snapshot from the configuration even if a storage fails to delete it")
	return guestTaskWithArgs(env, cmd, "snapshot deletion", []string{"NAME"}, func(args []string) string {
		return "snapshot " + args[0] + " removed"
	},
		func(ctx context.Context, c *client.Client, node string, id model.VMID, args []string) (string, error) {
			return c.DeleteSnapshot(ctx, node, id, args[0], force)
		})
}

func rollbackCommand(env guestEnv) *cobra.Command {
	start := false
	cmd := &cobra.Command{
		Use: "rollback VMID NAME", Short: "Roll back a guest to a snapshot, discarding later changes",
		Long: env.either("A running guest is stopped first. If the snapshot includes memory, "+
			"the guest resumes from that\n"+
			"state. Otherwise it remains stopped unless you use --start.",
			"A running container is stopped first. It remains stopped unless you use --start."),
		Example: "  sauh vm rollback 100 before-upgrade --start",
	}
	cmd.Flags().BoolVar(&start, "start", false, "start the guest after the rollback")
	return guestTaskWithArgs(env, cmd, "rollback", []string{"NAME"}, func(args []string) string {
		return "rolled back to snapshot " + args[0]
	},
		func(ctx context.Context, c *client.Client, node string, id model.VMID, args []string) (string, error) {
			return c.Rollback(ctx, node, id, args[0], start)
		})
}

func cloneCommand(env guestEnv) *cobra.Command {
	var r api.CloneRequest
	cmd := &cobra.Command{
		Use: "clone VMID NEWID", Short: "Clone a guest",
		Long: "A template is cloned as a linked clone, which shares the template's data, unless you use --full.\n" +
			"Any other guest is copied in full. " + env.either(
			"A running guest keeps running, and the clone reflects its disks\nat the start of the operation.",
			"To clone a running one, use --snapname."),
		Example: "  sauh vm template 100\n  sauh vm clone 100 101 --" + env.either("name", "hostname") + " web-1\n" +
			"  sauh vm clone 100 102 --full --storage fast --format qcow2",
	}
	f := cmd.Flags()
	f.StringVar(&r.Name, env.either("name", "hostname"), "", env.either("name", "host name")+" of the clone")
	f.StringVar(&r.Description, "description", "", "description")
	f.BoolVar(&r.Full, "full", false, "create a full clone")
	f.StringVar(&r.Snapshot, "snapname", "", "clone from this snapshot")
	f.StringVar(&r.Storage, "storage", "", "target storage (default: the storage of each source disk)")
	f.StringVar(&r.Format, "format", "", "raw or qcow2 (default: the format of each source disk)")
	f.StringVar(&r.Target, "target", "", "target node")
	limit := bandwidthFlag(cmd, "storage.cfg, datacenter.cfg")
	return guestTaskWithArgs(env, cmd, "clone", []string{"NEWID"}, func(args []string) string {
		return "cloned to " + env.guestNoun() + " " + args[0]
	},
		func(ctx context.Context, c *client.Client, node string, id model.VMID, args []string) (string, error) {
			var err error
			if r.NewID, err = model.ParseVMID(args[0]); err != nil {
				return "", err
			}
			r.Bandwidth.KiB = limit()
			return c.CloneGuest(ctx, node, id, r)
		})
}

func templateCommand(env guestEnv) *cobra.Command {
	disk := ""
	cmd := &cobra.Command{
		Use:     "template VMID",
		Short:   "Convert a stopped guest to a template for linked clones; it cannot be started again",
		Example: "  sauh vm template 100",
	}
	if !env.isContainer() {
		cmd.Flags().StringVar(&disk, "disk", "", "convert only this disk to a base image for linked clones")
	}
	return guestTaskWithArgs(env, cmd, "template", nil, fixedResult("converted to a template"), func(
		ctx context.Context, c *client.Client, node string, id model.VMID, _ []string,
	) (string, error) {
		return c.MakeTemplate(ctx, node, id, disk)
	})
}

func unlockCommand(env guestEnv) *cobra.Command {
	cmd := &cobra.Command{
		Use: "unlock VMID", Short: "Clean up after an interrupted operation and unlock a guest",
		Long: "The agent does this automatically when it is safe." +
			env.either(" A hibernated guest loses its saved memory and\nboots normally at its next start.", ""),
		Example: "  sauh vm unlock 100",
	}
	return guestTaskWithArgs(env, cmd, "unlock", nil, fixedResult("unlocked"), func(
		ctx context.Context, c *client.Client, node string, id model.VMID, _ []string,
	) (string, error) {
		return c.UnlockGuest(ctx, node, id)
	})
}

func vmDisk(env guestEnv) *cobra.Command {
	return command.Group("disk", "Import, export, resize, move, reassign and rescan guest disks",
		"  sauh vm disk resize 100 virtio0 +4G\n  sauh vm disk move 100 virtio0 --storage fast --delete",
		diskResizeCommand(env), diskMoveCommand(env), diskReassignCommand(env), diskRescanCommand(env),
		vmDiskImport(env), vmDiskExport(env))
}

func vmDiskImport(env guestEnv) *cobra.Command {
	var name, format string
	cmd := &cobra.Command{
		Use: "import VMID DISK IMAGE", Short: "Import an image as a new disk of a guest",
		Long: "IMAGE is a raw, qcow2, vmdk or vdi image, or an OVA with one disk. It is either a file on the\n" +
			"guest's node or a volume on a storage, such as nas:import/appliance.ova. If DISK already exists,\n" +
			"its previous volume is kept as an unused disk.",
		Example: "  sauh vm disk import 100 scsi1 /root/data.vmdk --storage nas --format qcow2",
	}
	cmd.Flags().StringVar(&name, "storage", "", "target storage (required)")
	cmd.Flags().StringVar(&format, "format", "", "raw or qcow2 (default: the storage's default format)")
	return guestTaskWithArgs(env, cmd, "import", []string{"DISK", "IMAGE"}, func(args []string) string {
		return "disk " + args[0] + " imported from " + args[1]
	},
		func(ctx context.Context, c *client.Client, node string, id model.VMID, args []string) (string, error) {
			if name == "" {
				return "", command.UsageError(cmd, "%s needs --storage", cmd.CommandPath())
			}
			value := name + ":0,import-from=" + strings.ReplaceAll(args[1], ",", "%2C")
			if format != "" {
				value += ",format=" + format
			}
			value = pveconf.WithDefaultDiscard(args[0], value)
			return c.BeginEdit(ctx, node, id, api.GuestEdit{Set: map[string]string{args[0]: value}})
		})
}

func vmDiskExport(env guestEnv) *cobra.Command {
	var r api.ExportDiskRequest
	cmd := &cobra.Command{
		Use: "export VMID DISK FILE", Short: "Export a disk to a new file on the guest's node",
		Long: "The guest must be stopped, unless you export a snapshot with --snapshot.\n" +
			"Existing files are never overwritten.",
		Example: "  sauh vm disk export 100 virtio0 /root/web.qcow2\n  sauh vm disk export 100 virtio0 " +
			"/root/web.vmdk --snapshot before-upgrade",
	}
	cmd.Flags().StringVar(&r.Format, "format", "",
		"raw, qcow2 or vmdk (default: based on the file extension; .img is raw)")
	cmd.Flags().StringVar(&r.Snapshot, "snapshot", "", "snapshot to export (default: the current disk content)")
	return guestTaskWithArgs(env, cmd, "export", []string{"DISK", "FILE"}, func(args []string) string {
		return "disk " + args[0] + " exported to " + r.File + " on its node"
	},
		func(ctx context.Context, c *client.Client, node string, id model.VMID, args []string) (_ string, err error) {
			r.Disk = args[0]
			if r.File, err = fileOn(ctx, env.Env, c, node, args[1]); err != nil {
				return "", err
			}
			return c.ExportDisk(ctx, node, id, r)
		})
}

// fileOn returns the absolute path of a file on a node. A relative path starts in the caller's directory, which is
// meaningful only on the local node.
func fileOn(ctx context.Context, env *command.Env, c *client.Client, node, file string) (string, error) {
	if filepath.IsAbs(file) {
		return filepath.Clean(file), nil
	}
	elsewhere, err := isRemoteNode(ctx, env, c, node)
	if err != nil {
		return "", err
	}
	if elsewhere {
		return "", fmt.Errorf("the guest is on node %s, but %s is relative to this host; specify an absolute path on "+
			"that node, such as /root/%s", node, file, filepath.Base(file))
	}
	return filepath.Abs(file)
}

// isRemoteNode reports whether a node is not the host on which the command runs.
func isRemoteNode(ctx context.Context, env *command.Env, c *client.Client, node string) (bool, error) {
	if _, remote, err := env.RemoteLogin(); err != nil || remote || node == client.LocalNode {
		return remote, err
	}
	st, err := c.ClusterStatus(ctx)
	return st.Local != node, err
}

func diskResizeCommand(env guestEnv) *cobra.Command {
	cmd := &cobra.Command{
		Use: "resize VMID DISK SIZE", Short: "Grow a disk to SIZE (20G) or by SIZE (+4G), online or offline",
		Example: "  sauh vm disk resize 100 virtio0 +4G",
	}
	if env.isContainer() {
		cmd.Short = "Grow a volume and its file system to SIZE (20G) or by SIZE (+4G)"
	}
	cmd.SetFlagErrorFunc(func(cmd *cobra.Command, err error) error {
		// pflag reads a size such as -1G as a flag
		if flag, ok := strings.CutPrefix(err.Error(), "unknown shorthand flag: '"); ok && flag[0] >= '0' &&
			flag[0] <= '9' {
			return command.UsageError(cmd,
				"disks cannot be shrunk: specify a new size such as 20G or an increment such as +4G")
		}
		return cmd.Root().FlagErrorFunc()(cmd, err)
	})
	return guestTaskWithArgs(env, cmd, "resizing", []string{"DISK", "SIZE"}, func(args []string) string {
		return "disk resized: " + args[0]
	},
		func(ctx context.Context, c *client.Client, node string, id model.VMID, args []string) (string, error) {
			return c.ResizeDisk(ctx, node, id, args[0], args[1])
		})
}

func diskMoveCommand(env guestEnv) *cobra.Command {
	var r api.MoveDiskRequest
	cmd := &cobra.Command{
		Use: "move VMID DISK", Short: "Move a disk to another storage or convert its format",
		Example: "  sauh vm disk move 100 virtio0 --storage fast --format qcow2 --delete",
	}
	cmd.Flags().StringVar(&r.Storage, "storage", "", "target storage (default: the current storage)")
	cmd.Flags().StringVar(&r.Format, "format", "", "raw or qcow2 (default: the current format)")
	cmd.Flags().BoolVar(&r.Delete, "delete", false, "delete the source volume instead of keeping it as an unused disk")
	limit := bandwidthFlag(cmd, "storage.cfg, datacenter.cfg")
	return guestTaskWithArgs(env, cmd, "move", []string{"DISK"}, func(args []string) string {
		return "disk " + args[0] + " moved"
	},
		func(ctx context.Context, c *client.Client, node string, id model.VMID, args []string) (string, error) {
			r.Disk = args[0]
			r.Bandwidth.KiB = limit()
			return c.MoveDisk(ctx, node, id, r)
		})
}

func diskReassignCommand(env guestEnv) *cobra.Command {
	var r api.ReassignDiskRequest
	cmd := &cobra.Command{
		Use: "reassign VMID DISK TARGET-VMID", Short: "Give a disk to another guest on the same node",
		Long: "The volume is renamed and keeps its options. The source guest must be stopped, " +
			"unless DISK is an unused\n" +
			"disk. A disk that a snapshot uses cannot be reassigned.",
		Example: "  sauh vm disk reassign 100 scsi1 101 --as scsi3",
	}
	cmd.Flags().StringVar(&r.TargetDisk, "as", "", "key of the disk in the target guest (default: DISK)")
	result := func(args []string) string {
		return "disk " + args[0] + " reassigned to " + env.guestNoun() + " " + args[1]
	}
	return guestTaskWithArgs(env, cmd, "disk reassignment", []string{"DISK", "TARGET-VMID"}, result,
		func(
			ctx context.Context, c *client.Client, node string, id model.VMID, args []string,
		) (upid string, err error) {
			r.Disk = args[0]
			if r.Target, err = model.ParseVMID(args[1]); err != nil {
				return "", err
			}
			return c.ReassignDisk(ctx, node, id, r)
		})
}

func diskRescanCommand(env guestEnv) *cobra.Command {
	cmd := &cobra.Command{
		Use: "rescan VMID", Short: "Add unreferenced volumes to a guest's configuration and update disk sizes",
		Example: "  sauh vm disk rescan 100", Args: command.Args("VMID"),
	}
	cmd.RunE = onGuest(env, func(ctx context.Context, c *client.Client, node string, id model.VMID) error {
		reply, err := c.RescanGuest(ctx, node, id)
		if err != nil {
			return err
		}
		if len(reply) == 0 {
			env.Say("the configuration of guest %d already references all its volumes", id)
		}
		for _, line := range reply {
			env.Say("%s", line)
		}
		return nil
	})
	return cmd
}
