package vm

import (
	"context"
	"fmt"
	"io"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pending"
)

// diskCommands are what is done with a guest's disks as a whole.
func diskCommands(env *command.Env) []*cobra.Command {
	return []*cobra.Command{vmSnapshot(env), vmSnapshots(env), vmRollback(env), vmClone(env), vmTemplate(env), vmUnlock(env), vmDisk(env)}
}

// diskTask is a command that starts a task on a guest and waits for it; more are its arguments behind VMID, which start is given. did
// completes "guest 100 …".
func diskTask(env *command.Env, cmd *cobra.Command, verb string, more []string, did func(args []string) string,
	start func(ctx context.Context, c *client.Client, node string, id model.VMID, args []string) (string, error),
) *cobra.Command {
	noWait := cmd.Flags().Bool("no-wait", false, "print the task's id and do not wait for its end")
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
			if err := env.WaitTask(ctx, c, upid, fmt.Sprintf("%s of guest %d", verb, id), nil); err != nil {
				return err
			}
			env.Say("guest %d %s", id, did(args[1:]))
			return nil
		})(cmd, args)
	}
	return cmd
}

func says(text string) func([]string) string { return func([]string) string { return text } }

func vmSnapshot(env *command.Env) *cobra.Command {
	var r api.SnapshotRequest
	cmd := &cobra.Command{
		Use: "snapshot VMID NAME", Short: "Keep a guest's disks as they are, all at one moment",
		Long: "A guest that runs goes on. With agent: 1 its file systems are written out first. With --vmstate its memory is kept, too, so that it goes on\n" +
			"from there after a rollback.",
		Example: "  sauh vm snapshot 100 before-upgrade --vmstate\n  sauh vm rollback 100 before-upgrade",
	}
	cmd.Flags().BoolVar(&r.Memory, "vmstate", false, "keep the memory of a guest that runs, too")
	cmd.Flags().StringVar(&r.Description, "description", "", "a note")
	return diskTask(env, cmd, "snapshot", []string{"NAME"}, func(args []string) string { return "is kept as " + args[0] },
		func(ctx context.Context, c *client.Client, node string, id model.VMID, args []string) (string, error) {
			r.Name = args[0]
			return c.CreateSnapshot(ctx, node, id, r)
		})
}

func vmSnapshots(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{Use: "snapshots VMID", Short: "List a guest's snapshots, or delete one", Example: "  sauh vm snapshots 100\n  sauh vm snapshots delete 100 before-upgrade", Args: command.Args("VMID")}
	out := env.OutputFlag(cmd)
	cmd.RunE = onGuest(env, func(ctx context.Context, c *client.Client, node string, id model.VMID) error {
		list, err := c.Snapshots(ctx, node, id)
		if err != nil {
			return err
		}
		return out.Print(list, func(w io.Writer) {
			rows := [][]string{{"NAME", "PARENT", "MADE", "MEMORY", "DESCRIPTION"}}
			for _, s := range list {
				name := s.Name
				if s.State != "" {
					name += " (" + s.State + ")"
				}
				rows = append(rows, []string{name, s.Parent, env.FormatTime(s.Time), output.YesNo(s.Memory == 1), s.Description})
			}
			output.Table(w, rows...)
		})
	})
	cmd.AddCommand(vmSnapshotDelete(env))
	return cmd
}

func vmSnapshotDelete(env *command.Env) *cobra.Command {
	force := false
	cmd := &cobra.Command{Use: "delete VMID NAME", Short: "Delete a snapshot, wherever it is in the tree", Example: "  sauh vm snapshots delete 100 before-upgrade"}
	cmd.Flags().BoolVar(&force, "force", false, "forget it also if a storage does not delete it")
	return diskTask(env, cmd, "deletion of a snapshot", []string{"NAME"}, func(args []string) string { return "has no snapshot " + args[0] + " any more" },
		func(ctx context.Context, c *client.Client, node string, id model.VMID, args []string) (string, error) {
			return c.DeleteSnapshot(ctx, node, id, args[0], force)
		})
}

func vmRollback(env *command.Env) *cobra.Command {
	start := false
	cmd := &cobra.Command{
		Use: "rollback VMID NAME", Short: "Bring a guest back to a snapshot: what came after it is lost",
		Long:    "A guest that runs is ended. It goes on from its memory if that was kept; without, it stays off unless --start is given.",
		Example: "  sauh vm rollback 100 before-upgrade --start",
	}
	cmd.Flags().BoolVar(&start, "start", false, "start the guest afterwards")
	return diskTask(env, cmd, "rollback", []string{"NAME"}, func(args []string) string { return "is as it was at " + args[0] },
		func(ctx context.Context, c *client.Client, node string, id model.VMID, args []string) (string, error) {
			return c.Rollback(ctx, node, id, args[0], start)
		})
}

func vmClone(env *command.Env) *cobra.Command {
	var r api.CloneRequest
	cmd := &cobra.Command{
		Use: "clone VMID NEWID", Short: "Make another guest like one there is",
		Long: "Clones of a template share its data and keep what they write, unless --full is given. Any other guest is copied; one that runs goes on, and the copy\n" +
			"is as its disks were at the beginning.",
		Example: "  sauh vm template 100\n  sauh vm clone 100 101 --name web-1\n  sauh vm clone 100 102 --full --storage fast --format qcow2",
	}
	f := cmd.Flags()
	f.StringVar(&r.Name, "name", "", "the clone's name")
	f.StringVar(&r.Description, "description", "", "a note")
	f.BoolVar(&r.Full, "full", false, "copy all data")
	f.StringVar(&r.Snapshot, "snapname", "", "clone the guest as it was at this snapshot")
	f.StringVar(&r.Storage, "storage", "", "where the copy goes (default: where each disk is)")
	f.StringVar(&r.Format, "format", "", "raw or qcow2 (default: each disk's own)")
	f.StringVar(&r.Target, "target", "", "the node that gets it")
	return diskTask(env, cmd, "clone", []string{"NEWID"}, func(args []string) string { return "is cloned as guest " + args[0] },
		func(ctx context.Context, c *client.Client, node string, id model.VMID, args []string) (string, error) {
			var err error
			if r.NewID, err = model.ParseVMID(args[0]); err != nil {
				return "", err
			}
			return c.CloneGuest(ctx, node, id, r)
		})
}

func vmTemplate(env *command.Env) *cobra.Command {
	disk := ""
	cmd := &cobra.Command{
		Use: "template VMID", Short: "Turn a stopped guest into a template, which never starts again and is cloned at once",
		Example: "  sauh vm template 100",
	}
	cmd.Flags().StringVar(&disk, "disk", "", "of its disks, have clones share this one alone")
	return diskTask(env, cmd, "template", nil, says("is a template"), func(ctx context.Context, c *client.Client, node string, id model.VMID, _ []string) (string, error) {
		return c.MakeTemplate(ctx, node, id, disk)
	})
}

func vmUnlock(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "unlock VMID", Short: "End what an operation has left that broke off, and take out the guest's lock",
		Long: "The agent does that by itself where it is safe. A guest that is suspended forgets its memory and starts anew.", Example: "  sauh vm unlock 100",
	}
	return diskTask(env, cmd, "unlock", nil, says("is unlocked"), func(ctx context.Context, c *client.Client, node string, id model.VMID, _ []string) (string, error) {
		return c.UnlockGuest(ctx, node, id)
	})
}

func vmDisk(env *command.Env) *cobra.Command {
	return command.Group("disk", "Import and export disks, make them larger, move them, find lost ones",
		"  sauh vm disk resize 100 virtio0 +4G\n  sauh vm disk move 100 virtio0 --storage fast --delete",
		vmDiskResize(env), vmDiskMove(env), vmDiskRescan(env), vmDiskImport(env), vmDiskExport(env))
}

func vmDiskImport(env *command.Env) *cobra.Command {
	var name, format string
	cmd := &cobra.Command{
		Use: "import VMID DISK IMAGE", Short: "Give a guest a new disk with the content of an image",
		Long: "The image is raw, qcow2, vmdk, vdi, or an OVA with one disk: a file of the guest's node, or one that a storage has (nas:import/appliance.ova).\n" +
			"A disk of that name that the guest has is kept as unused.",
		Example: "  sauh vm disk import 100 scsi1 /root/data.vmdk --storage nas --format qcow2",
	}
	cmd.Flags().StringVar(&name, "storage", "", "where the disk goes (needed)")
	cmd.Flags().StringVar(&format, "format", "", "raw or qcow2 (default: the storage's)")
	return diskTask(env, cmd, "import", []string{"DISK", "IMAGE"}, func(args []string) string { return "has " + args[0] + " with the content of " + args[1] },
		func(ctx context.Context, c *client.Client, node string, id model.VMID, args []string) (string, error) {
			if name == "" {
				return "", command.UsageError(cmd, "%s needs --storage", cmd.CommandPath())
			}
			value := name + ":0,import-from=" + args[1]
			if format != "" {
				value += ",format=" + format
			}
			return c.BeginEdit(ctx, node, id, api.GuestEdit{Edit: pending.Edit{Set: map[string]string{args[0]: value}}})
		})
}

func vmDiskExport(env *command.Env) *cobra.Command {
	var r api.ExportDiskRequest
	cmd := &cobra.Command{
		Use: "export VMID DISK FILE", Short: "Write a disk's content into a new file of the guest's node",
		Long:    "The guest is off, or --snapshot names one of its snapshots, which can be exported while it runs. A file that exists is never written over.",
		Example: "  sauh vm disk export 100 virtio0 /root/web.qcow2\n  sauh vm disk export 100 virtio0 /root/web.vmdk --snapshot before-upgrade",
	}
	cmd.Flags().StringVar(&r.Format, "format", "", "raw, qcow2 or vmdk (default: what the file's name ends with; .img is raw)")
	cmd.Flags().StringVar(&r.Snapshot, "snapshot", "", "the snapshot to export (default: the disk as it is)")
	return diskTask(env, cmd, "export", []string{"DISK", "FILE"}, func(args []string) string {
		return "has the content of its " + args[0] + " in " + r.File + " on its node"
	},
		func(ctx context.Context, c *client.Client, node string, id model.VMID, args []string) (_ string, err error) {
			r.Disk = args[0]
			if r.File, err = fileOn(ctx, env, c, node, args[1]); err != nil {
				return "", err
			}
			return c.ExportDisk(ctx, node, id, r)
		})
}

// fileOn is the whole path of a file on a node. One that is not whole begins in the caller's directory, which means something on his own node alone.
func fileOn(ctx context.Context, env *command.Env, c *client.Client, node, file string) (string, error) {
	if filepath.IsAbs(file) {
		return filepath.Clean(file), nil
	}
	_, elsewhere, err := env.RemoteLogin()
	if err != nil {
		return "", err
	}
	if !elsewhere {
		st, err := c.ClusterStatus(ctx)
		if err != nil {
			return "", err
		}
		elsewhere = st.Local != node
	}
	if elsewhere {
		return "", fmt.Errorf("the guest is on node %s, and %s is a path of this machine's: write the whole path there, such as /root/%s", node, file, filepath.Base(file))
	}
	return filepath.Abs(file)
}

func vmDiskResize(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "resize VMID DISK SIZE", Short: "Make a disk larger, also while the guest runs; SIZE is 20G, or +4G for so much more",
		Example: "  sauh vm disk resize 100 virtio0 +4G",
	}
	cmd.SetFlagErrorFunc(func(cmd *cobra.Command, err error) error {
		if flag, ok := strings.CutPrefix(err.Error(), "unknown shorthand flag: '"); ok && flag[0] >= '0' && flag[0] <= '9' { // -1G
			return command.UsageError(cmd, "a disk never gets smaller: SIZE is 20G, or +4G for so much more")
		}
		return cmd.Root().FlagErrorFunc()(cmd, err)
	})
	return diskTask(env, cmd, "resizing", []string{"DISK", "SIZE"}, func(args []string) string { return "has a larger " + args[0] },
		func(ctx context.Context, c *client.Client, node string, id model.VMID, args []string) (string, error) {
			return c.ResizeDisk(ctx, node, id, args[0], args[1])
		})
}

func vmDiskMove(env *command.Env) *cobra.Command {
	var r api.MoveDiskRequest
	cmd := &cobra.Command{
		Use: "move VMID DISK", Short: "Bring a disk to another storage, or into another format",
		Example: "  sauh vm disk move 100 virtio0 --storage fast --format qcow2 --delete",
	}
	cmd.Flags().StringVar(&r.Storage, "storage", "", "where it goes (default: where it is)")
	cmd.Flags().StringVar(&r.Format, "format", "", "raw or qcow2 (default: its own)")
	cmd.Flags().BoolVar(&r.Delete, "delete", false, "delete the old volume; otherwise it is kept as unused")
	return diskTask(env, cmd, "move", []string{"DISK"}, func(args []string) string { return "has " + args[0] + " elsewhere now" },
		func(ctx context.Context, c *client.Client, node string, id model.VMID, args []string) (string, error) {
			r.Disk = args[0]
			return c.MoveDisk(ctx, node, id, r)
		})
}

func vmDiskRescan(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "rescan VMID", Short: "Note volumes that were made for a guest and that its configuration does not name, and the sizes of its disks",
		Example: "  sauh vm disk rescan 100", Args: command.Args("VMID"),
	}
	cmd.RunE = onGuest(env, func(ctx context.Context, c *client.Client, node string, id model.VMID) error {
		said, err := c.RescanGuest(ctx, node, id)
		if err != nil {
			return err
		}
		if len(said) == 0 {
			env.Say("the configuration of guest %d names all its volumes", id)
		}
		for _, line := range said {
			env.Say("%s", line)
		}
		return nil
	})
	return cmd
}
