package haadmin

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/agent/cluster/snippets"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// Each HA interface of the API has its own type in this package. Edits of configuration files are checked against the
// file's digest. Requests are written as store records, which the HA manager and the workers read. Status comes from
// the store cache. None of these types makes HA decisions.

// ResourceServiceDeps are the dependencies of [ResourceService].
type ResourceServiceDeps struct {
	*guest.Resources
	Snippets *snippets.Service
	Log      *slog.Logger
	Store    store.Store
	Cache    *storecache.Cache
	Files    state.Guests
	Storages *storages.Service
	// Purge removes a deleted resource from the rules.
	Purge func(ctx context.Context, sid string) error
}

// ResourceService manages ha/resources.cfg. With Status it implements api.HA.
type ResourceService struct{ ResourceServiceDeps }

// NewResourceService returns a new [ResourceService]. It starts nothing.
func NewResourceService(d ResourceServiceDeps) *ResourceService {
	return &ResourceService{ResourceServiceDeps: d}
}

// View combines the HA resources and their status. It implements api.HA.
type View struct {
	*ResourceService
	*Status
}

// HAResources implements api.HA. While the file is invalid, it lists the last valid version.
func (h *ResourceService) HAResources(context.Context) ([]api.HAResource, error) {
	snap := h.Cache.Snapshot()
	inForce, err := state.Effective(snap, state.HAResourcesKey, pveconf.ParseHAResources)
	if err != nil {
		return nil, state.InFile(state.HAResourcesKey, err)
	}
	file, _ := snap.Get(state.HAResourcesKey)
	all, digest := inForce.Value, pveconf.Digest(file.Value)
	out := make([]api.HAResource, 0, len(all))
	for _, r := range all {
		row := api.HAResource{
			SID: r.SID(), State: string(r.State), Comment: r.Comment, Digest: digest, MaxRestart: r.MaxRestart,
			MaxRelocate: r.MaxRelocate,
			Failback:    r.Failback, Rebalance: r.AutoRebalance, Values: state.APISection(r.Section).Values,
		}
		delete(row.Values, "state")
		delete(row.Values, "comment")
		out = append(out, row)
	}
	return out, nil
}

// HAAdd implements api.HA. It returns an *api.NoReplicaError only if nothing else is wrong.
func (h *ResourceService) HAAdd(ctx context.Context, r api.HAResource) error {
	return h.add(ctx, r, false)
}

// AddBeforeSync is HAAdd, and also accepts a guest whose replication job has not created a replica yet.
func (h *ResourceService) AddBeforeSync(ctx context.Context, r api.HAResource) error {
	return h.add(ctx, r, true)
}

func (h *ResourceService) add(ctx context.Context, r api.HAResource, beforeSync bool) error {
	f, refusal := h.checkManageable(r.SID)
	if missing, ok := errors.AsType[*api.NoReplicaError](refusal); !ok && refusal != nil {
		return refusal
	} else if ok && beforeSync && missing.Job != "" {
		refusal = nil
	}
	id := f.ID
	if err := h.Snippets.CheckLimits(ctx, id, nil, f.Config); err != nil {
		return err
	}
	typ, _, _ := strings.Cut(f.SID(), ":")
	e := api.Edit{Set: map[string]string{"state": "started"}}
	maps.Copy(e.Set, r.Values)
	if r.State != "" && r.State != "enabled" {
		e.Set["state"] = r.State
	}
	if f.Config.Template() && e.Set["state"] == "started" {
		return model.Invalidf("sid", "%s is a template and cannot be started; add a clone of it instead", f.SID())
	}
	if r.Comment != "" {
		e.Set["comment"] = r.Comment
	}
	what := "add " + f.SID()
	edit := h.checkedEdit(what, "", func(file *pveconf.SectionFile) error {
		if state.FindSection(*file, typ, id.String()) >= 0 {
			return model.Errorf(model.ErrExists, "resource ID '%s' already defined; use `sauh ha set` to change it",
				f.SID())
		}
		if state.FindSection(*file, "vm", id.String()) >= 0 {
			return model.Errorf(model.ErrExists, "resource vm:%s is left from an earlier VM with this ID; "+
				"run `sauh ha remove vm:%[1]s` first", id)
		}
		s := pveconf.Section{Type: typ, ID: id.String()}
		err := state.ApplyEdit(&s, e, pveconf.HAResourceFromSection)
		file.Sections = append(file.Sections, s)
		return err
	})
	err := state.EditKeys(ctx, h.Store, what, []string{
		state.HAResourcesKey, f.Key(),
	}, func(old [][]byte) ([][]byte, error) {
		if len(old[1]) == 0 { // the guest has just been destroyed or has moved to another node
			return nil, state.WriteError(what, store.ErrConflict)
		}
		if conf, err := pveconf.ParseAt(f.Key(), old[1]); err == nil && conf.CheckNotDestroyed() != nil {
			return nil, conf.CheckNotDestroyed()
		}
		next, err := edit.Apply(old[0])
		return [][]byte{next, old[1]}, cmp.Or(err, refusal)
	})
	if err == nil {
		h.Log.Info("HA resource added", "vmid", id, "node", f.Node)
	}
	return err
}

// checkManageable refuses a guest that no other node could start.
func (h *ResourceService) checkManageable(sid string) (state.Guest, error) {
	id, err := pveconf.ParseSID(sid)
	if err != nil {
		return state.Guest{}, err
	}
	f, err := h.Files.Owner(id)
	if err == nil {
		err = f.Err
	}
	if err != nil {
		return f, err
	}
	if named := pveconf.SIDKind(sid); named != "" && named != f.Kind() {
		return f, model.Invalidf("sid", "%s", pveconf.WrongKind(id, f.Kind()))
	}
	if why := f.Config.HostAccess(); why != "" {
		return f, model.Invalidf("sid", "%s cannot be HA-managed: %s, and HA could not stop writes that go this way; "+
			"remove the setting first, and keep the guest's data on volumes", f.SID(), why)
	}
	return f, h.checkLocalDisks(f)
}

func (h *ResourceService) editResources(
	ctx context.Context, what, digest string, change func(*pveconf.SectionFile) error,
) error {
	return state.EditSections(ctx, h.Store, h.checkedEdit(what, digest, change))
}

// checkedEdit is resourcesEdit for a change that may add dependencies or other settings.
func (h *ResourceService) checkedEdit(what, digest string, change func(*pveconf.SectionFile) error) state.SectionEdit {
	edit := resourcesEdit(what, digest, change)
	edit.Check = h.check
	return edit
}

func (h *ResourceService) check(old, next []byte) error {
	if err := checkResources(old, next); err != nil {
		return err
	}
	return checkContainers(old, next)
}

// findSection returns the index of the resource that sid names; see [pveconf.MatchSID].
func findSection(file pveconf.SectionFile, sid string) (int, error) {
	return pveconf.MatchSID(sid, file.Sections, func(s pveconf.Section) string { return s.Type + ":" + s.ID })
}

func resourcesEdit(what, digest string, change func(*pveconf.SectionFile) error) state.SectionEdit {
	return state.SectionEdit{
		What: what, Key: state.HAResourcesKey, Digest: digest, Change: change, Check: checkResources,
	}
}

// checkResources refuses circular dependencies, and dependencies on guests outside HA.
func checkResources(old, next []byte) error {
	all, err := pveconf.ParseHAResources(next)
	if err != nil || old == nil {
		return err
	}
	after := map[model.VMID][]model.VMID{}
	for _, r := range all {
		for _, a := range r.After {
			after[r.VMID] = append(after[r.VMID], a.VMID)
			if guest.FindResource(all, a.VMID) < 0 {
				return model.Invalidf("after",
					"%s depends on %s, which is not an HA resource; add it with `sauh ha add` first", r.SID(), a.SID())
			}
		}
	}
	for _, r := range all {
		if cycle := cycleFrom(after, r.VMID); cycle != nil {
			return model.Invalidf("after", "circular dependency: %s", sids(all, cycle, " after "))
		}
	}
	return nil
}

// cycleFrom returns the shortest dependency cycle through a resource, or nil.
func cycleFrom(after map[model.VMID][]model.VMID, from model.VMID) []model.VMID {
	queue := [][]model.VMID{{from}}
	seen := map[model.VMID]bool{}
	for len(queue) > 0 {
		path := queue[0]
		queue = queue[1:]
		for _, next := range after[path[len(path)-1]] {
			longer := append(slices.Clone(path), next)
			if next == from {
				return longer
			}
			if !seen[next] {
				seen[next] = true
				queue = append(queue, longer)
			}
		}
	}
	return nil
}

func sids(all []pveconf.HAResource, ids []model.VMID, between string) string {
	words := make([]string, len(ids))
	for i, id := range ids {
		words[i] = all[guest.FindResource(all, id)].SID()
	}
	return strings.Join(words, between)
}

// HASet implements api.HA.
func (h *ResourceService) HASet(ctx context.Context, sid string, e api.Edit) error {
	id, err := pveconf.ParseSID(sid)
	if err != nil {
		return err
	}
	if e.Set["state"] == "enabled" {
		e.Set["state"] = "started"
	}
	if to := pveconf.HAState(e.Set["state"]); to == pveconf.HAStarted || to == pveconf.HAStopped {
		if err := h.CheckNotFailed(ctx, id); err != nil {
			return err
		}
	}
	return h.editResources(ctx, "update "+sid, e.Digest, func(file *pveconf.SectionFile) error {
		i, err := findSection(*file, sid)
		if err != nil {
			return err
		}
		return state.ApplyEdit(&file.Sections[i], e, pveconf.HAResourceFromSection)
	})
}

// HARemove implements api.HA. The guest keeps running, without HA.
func (h *ResourceService) HARemove(ctx context.Context, sid string, purge bool) error {
	id, err := pveconf.ParseSID(sid)
	if err != nil {
		return err
	}
	err = h.editResources(ctx, "remove "+sid, "", func(file *pveconf.SectionFile) error {
		i, err := findSection(*file, sid)
		if err != nil {
			return err
		}
		isCT := file.Sections[i].Type == "ct"
		sid = file.Sections[i].Type + ":" + id.String()
		file.Sections = slices.Delete(file.Sections, i, i+1)
		if _, err := findSection(*file, id.String()); err == nil && isCT {
			// the removed entry was left over from an earlier container, and the VM with this ID remains a resource
			return nil
		}
		return removeDependenciesOn(file, id)
	})
	if err != nil {
		return err
	}
	h.Forget(ctx, model.HAStatusPrefix+sid)
	h.Forget(ctx, model.HACommandPrefix+sid)
	if purge {
		return h.Purge(ctx, sid)
	}
	return nil
}

// removeDependenciesOn removes a deleted resource from the dependencies of the others.
func removeDependenciesOn(file *pveconf.SectionFile, id model.VMID) error {
	for i, s := range file.Sections {
		r, err := pveconf.HAResourceFromSection(s)
		if err != nil {
			return err
		}
		var words []string
		for _, a := range r.After {
			if a.VMID != id {
				words = append(words, a.String())
			}
		}
		switch {
		case len(words) == len(r.After):
		case len(words) == 0:
			file.Sections[i] = s.Without("after")
		default:
			file.Sections[i] = s.With("after", strings.Join(words, ","))
		}
	}
	return nil
}

// Forget deletes a record of a removed resource, which would otherwise be misleading.
func (h *ResourceService) Forget(ctx context.Context, key string) {
	kv, err := h.Store.Get(ctx, key, store.Linearizable)
	if err != nil {
		return // there is none, or no quorum
	}
	_, err = h.Store.Txn(ctx, store.Txn{
		If: []store.Cond{{Key: key, Revision: kv.ModRevision}}, Then: []store.Op{store.Delete(key)},
	})
	if err != nil {
		h.Log.Info("cannot delete stale HA record", "key", key, "err", err)
	}
}

// ValidateFile accepts a file whose new resources could each be added individually.
func (h *ResourceService) ValidateFile(old, next []byte) error {
	all, err := pveconf.ParseHAResources(next)
	if err != nil {
		return err
	}
	before, _ := pveconf.ParseHAResources(old) // every resource is new if the old file is unreadable
	for _, r := range all {
		if r.Unsupported != "" || slices.ContainsFunc(before, func(b pveconf.HAResource) bool {
			return b.VMID == r.VMID && b.Type == r.Type
		}) {
			continue
		}
		_, err := h.checkManageable(r.SID())
		if missing, ok := errors.AsType[*api.NoReplicaError](err); err != nil && (!ok || missing.Job == "") {
			return err
		}
	}
	return h.check(old, next)
}
