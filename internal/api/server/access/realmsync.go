package access

import (
	"context"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/access"
)

// Sync serves the sync of realms and its jobs.
type Sync struct{ sync api.RealmSync }

// NewSync returns a handler that uses the given dependencies.
func NewSync(sync api.RealmSync) *Sync { return &Sync{sync} }

// Routes returns the routes that h serves.
func (h *Sync) Routes() []rest.Route {
	const jobs = "/cluster/jobs/realm-sync"
	options := func(more ...rest.Param) []rest.Param {
		return append(more, rest.Flag("enable-new"), rest.Text("remove-vanished"), rest.Text("scope"))
	}
	job := func(more rest.Param) []rest.Param {
		return options(more, rest.Text("schedule"), rest.Flag("enabled"), rest.Comment())
	}
	return []rest.Route{
		rest.Handle("POST /access/domains/{realm}/sync", func(ctx context.Context, c *rest.Call) (any, error) {
			return h.sync.SyncRealm(ctx, c.Args["realm"], c.Args, c.Args.Bool("dry-run"))
		}, options(rest.Flag("dry-run"), rest.Flag("full"), rest.Flag("purge"))...),
		rest.Handle("GET "+jobs, func(context.Context, *rest.Call) (any, error) {
			return rest.OrEmpty(h.sync.SyncJobs())
		}),
		rest.Handle("GET "+jobs+"/{id}", func(_ context.Context, c *rest.Call) (any, error) {
			return h.job(c.Args["id"])
		}),
		rest.Handle("POST "+jobs+"/{id}", func(ctx context.Context, c *rest.Call) (any, error) {
			return nil, h.sync.EditSyncJob(ctx, c.Args["id"], api.Edit{Set: rest.Settings(c.Args, "id")}, true)
		}, job(rest.Required(rest.Text("realm")))...),
		rest.Handle("PUT "+jobs+"/{id}", h.update, job(rest.Text("delete"))...),
		rest.Handle("DELETE "+jobs+"/{id}", func(ctx context.Context, c *rest.Call) (any, error) {
			return nil, h.sync.RemoveSyncJob(ctx, c.Args["id"])
		}),
	}
}

func (h *Sync) job(id string) (api.RealmSyncJob, error) {
	jobs, err := h.sync.SyncJobs()
	for _, j := range jobs {
		if j.ID == id {
			return j, nil
		}
	}
	if err == nil {
		err = rest.NotFoundf("realm-sync job '%s' does not exist", id)
	}
	return api.RealmSyncJob{}, err
}

func (h *Sync) update(ctx context.Context, c *rest.Call) (any, error) {
	e, err := rest.ParseEdit(c.Args, append(access.SyncOptionKeys(), "enabled", "comment"), "id")
	if err != nil {
		return nil, err
	}
	return nil, h.sync.EditSyncJob(ctx, c.Args["id"], e, false)
}
