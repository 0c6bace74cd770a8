package cluster

import (
	"context"
	"net/http"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/pveconf"
)

// maxBackup bounds the file of a restore, in bytes.
const maxBackup = 256 << 20

// Recovery serves configuration backups, and the recovery of a cluster that has lost its majority.
type Recovery struct {
	recovery api.Recovery
}

// NewRecovery returns the recovery handler.
func NewRecovery(recovery api.Recovery) *Recovery { return &Recovery{recovery} }

// Routes returns the routes that h serves.
func (h *Recovery) Routes() []rest.Route {
	survivors := rest.Text("survivors")
	restore := rest.Handle("POST /sauh/cluster/restore", nil, rest.Text("nodename"), survivors, rest.Flag("dry-run"))
	restore.Stream, restore.FileBody = h.restore, true
	return []rest.Route{
		rest.Handle("GET /sauh/cluster/snapshots", func(ctx context.Context, _ *rest.Call) (any, error) {
			return h.recovery.ConfigSnapshots(ctx)
		}),
		// POST, so that the audit log shows who has obtained the cluster's secrets.
		rest.AllowReadOnly(rest.Handle("POST /sauh/cluster/backup", func(
			ctx context.Context, c *rest.Call,
		) (any, error) {
			return h.recovery.Backup(ctx, c.Args["snapshot"])
		}, rest.Text("snapshot"))),
		rest.Handle("GET /sauh/cluster/recover", func(ctx context.Context, c *rest.Call) (any, error) {
			return h.recovery.PlanRecovery(ctx, pveconf.SplitList(c.Args["survivors"]))
		}, survivors),
		rest.AllowReadOnly(rest.Handle("POST /sauh/cluster/recover", func(
			ctx context.Context, c *rest.Call,
		) (any, error) {
			return h.recovery.Recover(ctx, c.Args["clustername"], pveconf.SplitList(c.Args["survivors"]))
		}, rest.Required(rest.Text("clustername")), survivors)),
		rest.AllowReadOnly(restore),
	}
}

func (h *Recovery) restore(w http.ResponseWriter, r *http.Request, c *rest.Call) error {
	if r.ContentLength > maxBackup {
		return rest.Errorf(http.StatusBadRequest, "a configuration backup is limited to %d MiB; check that it is the "+
			"right file", maxBackup>>20)
	}
	plan, err := h.recovery.Restore(r.Context(), api.RestoreRequest{
		NodeName: c.Args["nodename"], Survivors: pveconf.SplitList(c.Args["survivors"]), DryRun: c.Args.Bool("dry-run"),
	}, http.MaxBytesReader(w, r.Body, maxBackup))
	if err != nil {
		return err
	}
	return rest.Reply(w, r, plan)
}
