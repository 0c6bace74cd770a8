package vm

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pending"
	"sauh.dev/sauh/internal/core/schema"
)

func vmSet(env guestEnv) *cobra.Command {
	e := &api.GuestEdit{}
	cmd := &cobra.Command{
		Use: "set VMID", Short: "Update a guest's configuration",
		Long: `On a running guest, changes to disks, NICs, media, the balloon and non-hardware options are applied
immediately where possible. The hotplug option lists what can be hot-plugged; if it includes cpu and
memory, changes to vcpus and memory also apply immediately. All other changes are pending until the
next start. List them with 'sauh vm pending' and discard them with --revert.

Deleting a disk keeps its volume as unused[n]. To delete the volume, delete that entry or use
--force.`,
		Example: "  sauh vm set 100 --memory 1024 --set onboot=1 --delete net1\n  sauh vm set 100 --virtio1 nas:4\n" +
			"  sauh vm set 100 --revert memory",
	}
	cmd.Flags().BoolVar(&e.Force, "force", false, "with --delete: also delete the disks' volumes")
	cmd.Flags().BoolVar(&e.SkipLock, "skiplock", false, "ignore the guest's configuration lock")
	return editCommand(env, cmd, e, vmSettingFlags(cmd))
}

// editCommand completes a command that changes a guest's configuration; e holds its other flags.
func editCommand(env guestEnv, cmd *cobra.Command, e *api.GuestEdit, keys *settings) *cobra.Command {
	cmd.Args = command.Args("VMID")
	cmd.Flags().StringSliceVar(&e.Delete, "delete", nil, "options to delete")
	cmd.Flags().StringSliceVar(&e.Revert, "revert", nil, "options whose pending changes to discard")
	cmd.Flags().StringVar(&e.Digest, "digest", "", "reject the change if the configuration's current digest differs")
	cmd.RunE = onGuest(env, func(ctx context.Context, c *client.Client, node string, id model.VMID) error {
		var err error
		if e.Set, err = keys.read(); err != nil {
			return err
		}
		if err := keys.nic.edit(ctx, c, node, id, e.Set); err != nil {
			return err
		}
		if err := checkEdit(cmd, e.Edit); err != nil {
			return err
		}
		err = c.EditGuest(ctx, node, id, *e)
		if e.Digest != "" && errors.Is(err, model.ErrConflict) {
			return fmt.Errorf("nothing was changed: the configuration of %s %d no longer matches digest %s; "+
				"see '%s config %d --output json'",
				env.guestNoun(), id, e.Digest, env.kind.Command(), id)
		}
		if err != nil {
			return explainUnknownKeys(env, cmd, err)
		}
		env.Say("%s %d updated%s", env.guestNoun(), id, pendingHint(ctx, c, node, id, e.Edit))
		return nil
	})
	return cmd
}

func checkEdit(cmd *cobra.Command, e pending.Edit) error {
	if len(e.Set) == 0 && len(e.Delete) == 0 && len(e.Revert) == 0 {
		return command.UsageError(cmd, "nothing to change: specify an option, --delete or --revert")
	}
	for _, k := range append(slices.Clone(e.Delete), e.Revert...) {
		if _, both := e.Set[k]; both {
			return command.UsageError(cmd, "%s cannot be both set and deleted or reverted", k)
		}
	}
	for _, k := range e.Revert {
		if slices.Contains(e.Delete, k) {
			return command.UsageError(cmd, "%s cannot be both deleted and reverted", k)
		}
	}
	if e.Force && len(e.Delete) == 0 {
		return command.UsageError(cmd, "--force requires --delete")
	}
	return nil
}

// pendingHint describes which changes a running guest already has and which wait for its next start. It returns "" if
// none is pending.
func pendingHint(ctx context.Context, c *client.Client, node string, id model.VMID, e pending.Edit) string {
	rows, err := c.PendingConfig(ctx, node, id)
	if err != nil {
		return "" // the change was made; this is only a hint
	}
	var now, later []string
	for _, k := range append(slices.Sorted(maps.Keys(e.Set)), e.Delete...) {
		switch i := slices.IndexFunc(rows, func(r pending.Row) bool { return r.Key == k && r.IsPending() }); {
		case i < 0:
			now = append(now, k)
		case rows[i].Why != "":
			later = append(later, k+" ("+rows[i].Why+")")
		default:
			later = append(later, k)
		}
	}
	switch {
	case len(later) == 0:
		return ""
	case len(now) == 0:
		return "; pending until the next start: " + strings.Join(later, ", ")
	}
	return "; applied immediately: " + strings.Join(now, ", ") + "; pending until the next start: " +
		strings.Join(later, ", ")
}

func pendingCommand(env guestEnv) *cobra.Command {
	cmd := &cobra.Command{
		Use: "pending VMID", Short: "Show a guest's pending configuration changes",
		Example: "  sauh vm pending 100\n  sauh vm set 100 --revert memory", Args: command.Args("VMID"),
	}
	out := env.OutputFlag(cmd)
	cmd.RunE = onGuest(env, func(ctx context.Context, c *client.Client, node string, id model.VMID) error {
		rows, err := c.PendingConfig(ctx, node, id)
		if err != nil {
			return err
		}
		rows = slices.DeleteFunc(rows, func(r pending.Row) bool { return !r.IsPending() })
		return out.Print(pendingJSON(rows), func(w io.Writer) {
			printPending(w, rows, "CURRENT", fmt.Sprintf("%s %d has no pending changes", env.guestNoun(), id))
		})
	})
	return cmd
}

// pendingKey is one row of 'sauh vm pending' and 'sauh vm cloudinit' with --output json.
type pendingKey struct {
	Key     string `json:"key"`
	Value   string `json:"value,omitempty"`
	Pending string `json:"pending,omitempty"`
	Delete  bool   `json:"delete,omitempty"`
	Force   bool   `json:"force,omitempty"`
	Why     string `json:"why,omitempty"`
}

func pendingJSON(rows []pending.Row) []pendingKey {
	out := make([]pendingKey, len(rows))
	for i, r := range rows {
		out[i] = pendingKey(r)
	}
	return out
}

// printPending prints rows, with currentHeading above the current values. If there are no rows, it prints emptyText.
func printPending(w io.Writer, rows []pending.Row, currentHeading, emptyText string) {
	if len(rows) == 0 {
		fmt.Fprintln(w, emptyText)
		return
	}
	lines := [][]string{{"KEY", currentHeading, "PENDING"}}
	for _, r := range rows {
		next := r.Pending
		switch {
		case r.Force:
			next = "(deleted, with its volume)"
		case r.Delete:
			next = "(deleted)"
		}
		if r.Why != "" {
			next += " (" + r.Why + ")"
		}
		lines = append(lines, []string{r.Key, r.Value, next})
	}
	output.Table(w, lines...)
}

// explainUnknownKeys rewrites an error about unknown guest options. Other errors are returned unchanged.
func explainUnknownKeys(env guestEnv, cmd *cobra.Command, err error) error {
	names := command.RejectedParams(err, command.ReasonUndefined)
	if len(names) == 0 {
		return err
	}
	path := command.PathSegments("/nodes/{node}/" + env.kind.Type() + "/{vmid}/config")
	suggestions := command.SimilarParams(schema.Load().Find(http.MethodPut, path), names[0], "")
	return command.UsageError(cmd, "unknown %s option '%s'%s", env.guestNoun(), names[0], command.Suggest(suggestions))
}
