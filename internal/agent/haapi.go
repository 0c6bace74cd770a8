package agent

import (
	"context"
	"log/slog"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/agent/mirror"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// High availability as a person sees and changes it has one part for each interface of the API: files are edited under their digest, wishes
// are records that the manager and the workers read, and what is shown comes from the mirror. None of them decides anything.

// haResourcesDeps are the dependencies of [haResources].
type haResourcesDeps struct {
	*resources
	log      *slog.Logger
	st       store.Store
	mirror   *mirror.Mirror
	files    guestFiles
	storages *storages
	// purge takes a resource that is none any more out of the rules.
	purge func(ctx context.Context, sid string) error
}

// haResources is ha/resources.cfg. With haStatus it implements api.HA.
type haResources struct{ haResourcesDeps }

// newHaResources returns a new [haResources]. It starts nothing.
func newHaResources(d haResourcesDeps) *haResources {
	return &haResources{haResourcesDeps: d}
}

// haView is what is protected, and how it is. It implements api.HA.
type haView struct {
	*haResources
	*haStatus
}

// HAResources implements api.HA.
func (h *haResources) HAResources(context.Context) ([]api.HAResource, error) {
	all, digest, err := decodeKept(h.mirror.Snapshot(), haResourcesKey, pveconf.ParseHAResources)
	if err != nil {
		return nil, err
	}
	out := make([]api.HAResource, 0, len(all))
	for _, r := range all {
		row := api.HAResource{
			SID: r.SID(), State: string(r.State), Comment: r.Comment, Digest: digest, MaxRestart: r.MaxRestart, MaxRelocate: r.MaxRelocate,
			Failback: r.Failback, Rebalance: r.AutoRebalance, Values: apiSection(r.Section).Values,
		}
		delete(row.Values, "state")
		delete(row.Values, "comment")
		out = append(out, row)
	}
	return out, nil
}

// replicated: other nodes have copies of all that only the guest's node has.
func (h *haResources) replicated(f guestFile, set storageSet) bool {
	own := onlyThere(f.conf, set.all)
	all, _ := copiesOf(h.mirror.Snapshot(), f.id, f.node, own, time.Now())
	return len(own) > 0 && len(all) > 0
}

// HAAdd implements api.HA.
func (h *haResources) HAAdd(ctx context.Context, r api.HAResource) error {
	id, err := pveconf.ParseSID(r.SID)
	if err != nil {
		return err
	}
	f, err := h.mayProtect(id)
	if err != nil {
		return err
	}
	e := api.Edit{Set: map[string]string{"state": "started"}}
	for k, v := range r.Values {
		e.Set[k] = v
	}
	if r.State != "" && r.State != "enabled" {
		e.Set["state"] = r.State
	}
	if r.Comment != "" {
		e.Set["comment"] = r.Comment
	}
	what := "add " + r.SID
	edit := resourcesEdit(what, "", func(file *pveconf.SectionFile) error {
		if findSection(*file, "vm", id.String()) >= 0 {
			return model.Errorf(model.ErrExists, "resource ID 'vm:%s' already defined: change it with `sauh ha set`", id)
		}
		s := pveconf.Section{Type: "vm", ID: id.String()}
		err := apply(&s, e, pveconf.HAResourceFromSection)
		file.Sections = append(file.Sections, s)
		return err
	})
	err = editKeys(ctx, h.st, what, []string{haResourcesKey, model.GuestConfigKey(f.node, id)}, func(old [][]byte) ([][]byte, error) {
		if len(old[1]) == 0 { // it was destroyed or moved a moment ago
			return nil, writeError(what, store.ErrConflict)
		}
		next, err := edit.apply(old[0])
		return [][]byte{next, old[1]}, err
	})
	if err == nil {
		h.log.Info("HA resource added", "vmid", id, "node", f.node)
	}
	return err
}

// mayProtect refuses a guest that no other node could start.
func (h *haResources) mayProtect(id model.VMID) (guestFile, error) {
	f, err := h.files.owner(id)
	if err == nil {
		err = f.err
	}
	if err != nil {
		return f, err
	}
	set, err := h.storages.known()
	if err != nil {
		return f, err
	}
	if why := set.localReason(needed(withWaiting(f.conf), set.all)); why != "" && !h.replicated(f, set) {
		return f, model.Invalidf("sid", "vm:%s cannot be protected: %s, and no other node could start it: replicate it first, by `sauh replication add`, or move the disk", id, why)
	}
	return f, nil
}

func (h *haResources) editResources(ctx context.Context, what, digest string, change func(*pveconf.SectionFile) error) error {
	return editSections(ctx, h.st, resourcesEdit(what, digest, change))
}

func resourcesEdit(what, digest string, change func(*pveconf.SectionFile) error) sectionEdit {
	return sectionEdit{what: what, key: haResourcesKey, digest: digest, change: change, check: checkResources}
}

// checkResources refuses resources that would wait for one another, or for what nobody starts.
func checkResources(old, next []byte) error {
	all, err := pveconf.ParseHAResources(next)
	if err != nil || old == nil {
		return err
	}
	after := map[model.VMID][]model.VMID{}
	for _, r := range all {
		for _, a := range r.After {
			after[r.VMID] = append(after[r.VMID], a.VMID)
			if findResource(all, a.VMID) < 0 {
				return model.Invalidf("after", "%s waits for %s, which is no HA resource: add that with `sauh ha add` first", r.SID(), a.VMID.SID())
			}
		}
	}
	for _, r := range all {
		if circle := circleFrom(after, r.VMID); circle != nil {
			return model.Invalidf("after", "they would wait for each other: %s", sids(circle, " after "))
		}
	}
	return nil
}

// circleFrom is the shortest way by which a resource waits for itself, nil if it does not.
func circleFrom(after map[model.VMID][]model.VMID, from model.VMID) []model.VMID {
	queue := [][]model.VMID{{from}}
	seen := map[model.VMID]bool{}
	for len(queue) > 0 {
		way := queue[0]
		queue = queue[1:]
		for _, next := range after[way[len(way)-1]] {
			longer := append(slices.Clone(way), next)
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

func sids(ids []model.VMID, between string) string {
	words := make([]string, len(ids))
	for i, id := range ids {
		words[i] = id.SID()
	}
	return strings.Join(words, between)
}

// HASet implements api.HA.
func (h *haResources) HASet(ctx context.Context, sid string, e api.Edit) error {
	id, err := pveconf.ParseSID(sid)
	if err != nil {
		return err
	}
	if e.Set["state"] == "enabled" {
		e.Set["state"] = "started"
	}
	return h.editResources(ctx, "change "+sid, e.Digest, func(file *pveconf.SectionFile) error {
		i := findSection(*file, "vm", id.String())
		if i < 0 {
			return noResource(id)
		}
		return apply(&file.Sections[i], e, pveconf.HAResourceFromSection)
	})
}

// HARemove implements api.HA. The guest runs on, unprotected.
func (h *haResources) HARemove(ctx context.Context, sid string, purge bool) error {
	id, err := pveconf.ParseSID(sid)
	if err != nil {
		return err
	}
	err = h.editResources(ctx, "remove "+sid, "", func(file *pveconf.SectionFile) error {
		i := findSection(*file, "vm", id.String())
		if i < 0 {
			return noResource(id)
		}
		file.Sections = slices.Delete(file.Sections, i, i+1)
		return stopWaitingFor(file, id)
	})
	if err != nil {
		return err
	}
	h.forget(ctx, model.HAStatusPrefix+id.SID())
	h.forget(ctx, model.HACommandPrefix+id.SID())
	if purge {
		return h.purge(ctx, id.SID())
	}
	return nil
}

// stopWaitingFor takes a resource that is gone out of the lists of those that start after it.
func stopWaitingFor(file *pveconf.SectionFile, id model.VMID) error {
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

// forget deletes a record of a resource that is none any more; left behind it would only mislead.
func (h *haResources) forget(ctx context.Context, key string) {
	kv, err := h.st.Get(ctx, key, store.Linearizable)
	if err != nil {
		return // there is none, or no quorum
	}
	_, err = h.st.Txn(ctx, store.Txn{If: []store.Cond{{Key: key, Revision: kv.ModRevision}}, Then: []store.Op{store.Delete(key)}})
	if err != nil {
		h.log.Info("an HA record is left behind", "key", key, "err", err)
	}
}

// judge passes what could be added resource by resource.
func (h *haResources) judge(old, next []byte) error {
	all, err := pveconf.ParseHAResources(next)
	if err != nil {
		return err
	}
	before, _ := pveconf.ParseHAResources(old) // what cannot be read protects nobody
	for _, r := range all {
		if r.Unsupported != "" || findResource(before, r.VMID) >= 0 {
			continue
		}
		if _, err := h.mayProtect(r.VMID); err != nil {
			return err
		}
	}
	return checkResources(old, next)
}
