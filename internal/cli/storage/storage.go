// Package storage implements `sauh storage` and `sauh replication`, which manage storages, volumes and replication
// jobs. Start reading at [Commands].
package storage

import (
	"cmp"
	"context"
	"io"
	"path"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/storage"
)

// Commands returns the top-level commands for storages and replication.
func Commands(env *command.Env) []*cobra.Command {
	return []*cobra.Command{storageCommand(env), replicationCommand(env)}
}

func storageCommand(env *command.Env) *cobra.Command {
	return command.Group("storage", "Manage storages and volumes", "  sauh storage list\n  sauh storage content nas",
		storageAdd(env), storageSet(env), storageRemove(env), storageList(env), storageContent(env), storageAlloc(env),
		storageFree(env),
		storageCopy(env), storageUpload(env), storageDownload(env), storageMigrate(env))
}

func storageRemove(env *command.Env) *cobra.Command {
	return &cobra.Command{
		Use: "remove NAME", Short: "Remove a storage without deleting its volumes",
		Example: "  sauh storage remove nas", Args: command.Args("NAME"),
		RunE: env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
			if err := c.RemoveStorage(ctx, args[0]); err != nil {
				return err
			}
			env.Say("storage %s removed", args[0])
			return nil
		}),
	}
}

func nodeFlag(cmd *cobra.Command) *string {
	return cmd.Flags().String("node", client.LocalNode, "node to send the request to")
}

func storageList(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "list", Short: "List storages and their status on a node", Example: "  sauh storage list --node n2",
		Args: command.Args(),
	}
	node, out := nodeFlag(cmd), env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		list, err := c.Storages(ctx, *node)
		if err != nil {
			return err
		}
		return out.Print(list, func(w io.Writer) {
			rows := [][]string{
				{"STORAGE", "TYPE", "CONTENT", "SHARED", "LATE WRITES", "ACTIVE", "TOTAL", "USED", "AVAILABLE", "PATH"},
			}
			for _, s := range list {
				active := output.YesNo(s.Active)
				if s.Reason != "" {
					active += ": " + s.Reason
				}
				space := []string{
					units.FormatBytes(s.Total), units.FormatBytes(s.Used), units.FormatBytes(s.Available), s.Path,
				}
				if server := cmp.Or(s.Keys["endpoint"], s.Keys["server"]); s.Type == pveconf.TypeKopia && server != "" {
					place := path.Join("/", s.Keys["bucket"], s.Keys["prefix"], s.Keys["path"])
					// a remote repository reports no capacity
					space = []string{"", "", "", s.Keys["backend"] + "://" + server + place}
				}
				rows = append(rows, append([]string{
					s.Storage, s.Type, s.Content, output.YesNo(s.Shared), output.YesNo(s.LateWrites), active,
				}, space...))
			}
			output.Table(w, rows...)
		})
	})
	return cmd
}

func storageContent(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "content NAME", Short: "List a storage's volumes", Example: "  sauh storage content nas",
		Args: command.Args("NAME"),
	}
	node, out := nodeFlag(cmd), env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		vols, err := c.Content(ctx, *node, args[0])
		if err != nil {
			return err
		}
		return out.Print(vols, func(w io.Writer) {
			rows := [][]string{{"VOLUME", "GUEST", "FORMAT", "SIZE", "USED"}}
			for _, v := range vols {
				used := units.FormatBytes(v.Used)
				if v.Content == storage.Backup {
					used = "" // not known
				}
				rows = append(rows, []string{
					v.ID, output.Number(int(v.VMID)), string(v.Format), units.FormatBytes(v.Size), used,
				})
			}
			output.Table(w, rows...)
		})
	})
	return cmd
}

func storageAlloc(env *command.Env) *cobra.Command {
	var name, format string
	cmd := &cobra.Command{
		Use: "alloc STORAGE VMID SIZE", Short: "Allocate an empty volume (SIZE such as 4G or 512M) and print its ID",
		Example: "  sauh storage alloc nas 100 4G --format qcow2",
		Args:    command.Args("STORAGE", "VMID", "SIZE"),
	}
	cmd.Flags().StringVar(&name, "name", "", "volume name (default: vm-VMID-disk-N)")
	cmd.Flags().StringVar(&format, "format", "", "raw or qcow2 (default: the storage's default format)")
	node := nodeFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		id, err := model.ParseVMID(args[1])
		if err != nil {
			return err
		}
		size, err := units.ParseBytes(args[2])
		if err != nil {
			return err
		}
		if strings.Trim(args[2], "0123456789.") == "" { // a number means GiB in nas:4, and bytes elsewhere
			return command.UsageError(cmd, "size %s has no unit: use M, G or T, such as %sG for GiB", args[2], args[2])
		}
		volid, err := c.AllocateVolume(ctx, *node, args[0], storage.Allocation{
			VMID: id, Name: name, Format: storage.Format(format), Size: size,
		})
		if err != nil {
			return err
		}
		env.Say("%s", volid)
		return nil
	})
	return cmd
}
