// Package references finds the cluster settings that refer to a guest ("references"), such as its port forwards and its
// HA resource. It records them in a backup, and creates them again for a restored guest. It deletes none.
//
// Invariants: the record in a backup is untrusted input, so each setting needs the caller's permission and passes the
// checks of its own API; and a restore takes no setting away from another guest. Start reading at [Service.Plan].
package references

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"unicode"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/generation"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/sdn"
	"sauh.dev/sauh/internal/core/vzdump"
)

// maxRecord is the size of the largest file that a VMA archive holds, in bytes.
const maxRecord = 1<<16 - 1

// maxHolders limits reference.Holders, to keep the record small.
const maxHolders = 100

// Deps are the dependencies of [Service].
type Deps struct {
	// Cluster is the cluster's UUID.
	Cluster string
	Cache   *storecache.Cache
	// AwaitCache returns when Cache includes this node's writes.
	AwaitCache func(ctx context.Context)
	Users      func() (*access.Database, error)
	Networks   api.GuestNetworks
	Forwards   api.PortForwards
	Jobs       api.BackupJobs
	Rules      api.HARules
	// AddHAResource adds an HA resource.
	AddHAResource    func(ctx context.Context, r api.HAResource) error
	SetUpReplication func(ctx context.Context, r api.ReplicationSetup) (api.NewReplication, error)
}

// Service implements api.GuestReferences.
type Service struct{ Deps }

// New returns a new [Service]. It starts nothing.
func New(d Deps) *Service { return &Service{Deps: d} }

// record is the content of the file backup.References in a backup.
type record struct {
	Cluster string `json:"cluster"`
	// Generation changes each time the cluster is restored or is recovered from a loss of quorum.
	Generation int64      `json:"generation,omitempty"`
	VMID       model.VMID `json:"vmid"`
	// UID distinguishes the guest from later ones with its ID.
	UID        string      `json:"uid"`
	References []reference `json:"references"`
}

// reference is one setting that refers to the guest, with the data needed to create it again.
type reference struct {
	api.GuestReference
	Forward sdn.Forward `json:"forward,omitzero"`
	// RuleType and Values come from the setting's configuration section. Values is empty for a job or a rule that is
	// not deleted with the guest.
	RuleType string            `json:"rule_type,omitempty"`
	Values   map[string]string `json:"values,omitempty"`
	// Holders are the users and groups with a role on the pool. They distinguish it from a later pool with the same
	// name.
	Holders []string `json:"holders,omitempty"`
}

func newReference(typ api.ReferenceType, id string) reference {
	return reference{Type: typ, ID: id}
}

// References implements api.GuestReferences. The guest need not exist.
func (s *Service) References(id model.VMID) (all []api.GuestReference, err error) {
	found, err := s.find(id)
	for _, r := range found {
		all = append(all, r.GuestReference)
	}
	return all, err
}

// Record returns the file backup.References, or nil if nothing refers to the guest. With an error, it may return an
// incomplete file.
func (s *Service) Record(id model.VMID) ([]byte, error) {
	found, err := s.find(id)
	if len(found) == 0 {
		return nil, err
	}
	file := state.MustJSON(record{
		Cluster: s.Cluster, Generation: s.generation(), VMID: id, UID: state.IdentityIn(s.Cache.Snapshot(), id).UID,
		References: found,
	})
	if len(file) > maxRecord {
		return nil, fmt.Errorf("they exceed %d bytes", maxRecord)
	}
	return file, err
}

func parseRecord(file []byte) (r record, err error) {
	if len(file) > maxRecord {
		return r, fmt.Errorf("it exceeds %d bytes", maxRecord)
	}
	if err := json.Unmarshal(file, &r); err != nil {
		return record{}, err
	}
	pools := 0
	for _, ref := range r.References {
		if ref.Type == api.RefPool {
			pools++
		}
		if err := ref.check(r.VMID); err != nil {
			return record{}, err
		}
	}
	if pools > 1 {
		return record{}, errors.New("it has several pools")
	}
	return r, nil
}

// check rejects content that [Service.Record] never writes: control characters, which could forge lines in the task
// log, and a setting whose effect differs from the description that would be logged.
func (r reference) check(guest model.VMID) error {
	texts := []string{r.String(), r.RuleType, r.Forward.Network}
	for key, value := range r.Values {
		if texts = append(texts, key); key != "comment" && key != vzdump.ExcludePath {
			texts = append(texts, value)
		}
	}
	for _, text := range texts {
		if strings.ContainsFunc(text, func(c rune) bool { return c != '\t' && unicode.IsControl(c) }) {
			return fmt.Errorf("%q has control characters", text)
		}
	}
	others := len(withoutGuest(pveconf.SplitList(r.Values["resources"]), guest))
	switch {
	case r.Type == api.RefForward && (r.Forward.Port == 0 || r.ID != forwardID(r.Forward)):
		return fmt.Errorf("%s has another port", r)
	case r.Type == api.RefHARule && !isSole(pveconf.RuleType(r.RuleType), others):
		return fmt.Errorf("HA rule %s is about other guests", r.ID)
	}
	return nil
}

func forwardID(f sdn.Forward) string { return fmt.Sprintf("%s/%d", f.Protocol, f.Port) }

// isSole reports whether a rule with this many other guests has no effect without the guest.
func isSole(typ pveconf.RuleType, others int) bool {
	return others == 0 || others == 1 && typ != pveconf.NodeAffinity
}

func (s *Service) generation() int64 {
	// a cluster that was never recovered has no record, which gives 0
	g, _ := storecache.Get[generation.Generation](s.Cache.Snapshot(), generation.Key)
	return g.Value.Number
}

// find lists a guest's references in the order in which they can be created.
func (s *Service) find(id model.VMID) (all []reference, err error) {
	for _, list := range []func(model.VMID) ([]reference, error){
		s.grants, s.forwards, s.backupJobs, s.replications, s.haResource, s.haRules,
	} {
		found, failure := list(id)
		all, err = append(all, found...), errors.Join(err, failure)
	}
	return all, err
}

func (s *Service) grants(id model.VMID) (found []reference, _ error) {
	users, err := s.Users()
	if err != nil {
		return nil, err
	}
	if pool := users.PoolOf(id); pool != "" {
		r := newReference(api.RefPool, pool)
		r.Holders = holdersOf(users, pool)
		r.Holders = r.Holders[:min(len(r.Holders), maxHolders)]
		found = append(found, r)
	}
	if _, listed := users.ACL["/vms/"+id.String()]; listed {
		found = append(found, newReference(api.RefPermissions, ""))
	}
	return found, nil
}

// holdersOf lists the groups and users that have a role on a pool. A user's entry includes access.Database.Since, which
// distinguishes the user from a deleted one with the same name.
func holdersOf(users *access.Database, pool string) (holders []string) {
	if e := users.ACL["/pool/"+pool]; e != nil {
		for group := range e.Groups {
			holders = append(holders, "@"+group)
		}
		for user := range e.Users {
			holders = append(holders, fmt.Sprint(user, " ", users.Since(user)))
		}
	}
	slices.Sort(holders)
	return holders
}

func (s *Service) forwards(id model.VMID) (found []reference, _ error) {
	for _, f := range s.Forwards.Forwards() {
		if f.VMID == id {
			r := newReference(api.RefForward, forwardID(f))
			r.Forward = f
			found = append(found, r)
		}
	}
	return found, nil
}

func (s *Service) backupJobs(id model.VMID) (found []reference, _ error) {
	file, err := storecache.Decode(s.Cache.Snapshot(), model.ConfigPrefix+vzdump.JobsFile, vzdump.ParseJobs)
	for _, j := range file.Value.Jobs() {
		r := newReference(api.RefBackupJob, j.ID)
		switch r.Sole = slices.Equal(j.VMIDs, []model.VMID{id}); {
		case r.Sole:
			r.Values = j.Values
		case slices.Contains(j.Exclude, id):
			r.Type = api.RefExclusion
		case !slices.Contains(j.VMIDs, id):
			continue
		}
		found = append(found, r)
	}
	return found, inFile(model.ConfigPrefix+vzdump.JobsFile, err)
}

func (s *Service) replications(id model.VMID) (found []reference, _ error) {
	file, err := storecache.Decode(s.Cache.Snapshot(), state.ReplicationCfgKey, pveconf.ParseReplications)
	for _, job := range file.Value {
		if job.Guest == id && job.Remove == "" {
			r := newReference(api.RefReplication, job.ID)
			r.Values = state.Without(valuesOf(job.Section, job.Comment), "source")
			found = append(found, r)
		}
	}
	return found, inFile(state.ReplicationCfgKey, err)
}

func (s *Service) haResource(id model.VMID) (found []reference, _ error) {
	file, err := state.Effective(s.Cache.Snapshot(), state.HAResourcesKey, pveconf.ParseHAResources)
	hasDependents := false
	for _, resource := range file.Value {
		if resource.VMID == id {
			r := newReference(api.RefHA, "")
			r.Values = valuesOf(resource.Section, resource.Comment)
			found = append(found, r)
		}
		for _, other := range resource.After {
			hasDependents = hasDependents || other.VMID == id
		}
	}
	if hasDependents {
		found = append(found, newReference(api.RefHADependents, ""))
	}
	return found, inFile(state.HAResourcesKey, err)
}

func (s *Service) haRules(id model.VMID) (found []reference, _ error) {
	file, err := storecache.Decode(s.Cache.Snapshot(), state.HARulesKey, pveconf.ParseHARules)
	for _, rule := range file.Value {
		others := len(withoutGuest(rule.Resources, id))
		if others == len(rule.Resources) {
			continue
		}
		r := newReference(api.RefHARule, rule.Section.ID)
		r.RuleType, r.Sole = rule.Section.Type, isSole(rule.Type, others)
		if r.Sole {
			r.Values = valuesOf(rule.Section, rule.Comment)
		}
		found = append(found, r)
	}
	return found, inFile(state.HARulesKey, err)
}

// withoutGuest returns a copy of a list of HA resources without a guest.
func withoutGuest(sids []string, id model.VMID) []string {
	return slices.DeleteFunc(slices.Clone(sids), func(sid string) bool {
		other, _ := pveconf.ParseSID(sid)
		return other == id
	})
}

// valuesOf returns a section's options as the API takes them, which is with the decoded comment.
func valuesOf(s pveconf.Section, comment string) map[string]string {
	values := state.APISection(s).Values
	if comment != "" {
		values["comment"] = comment
	}
	return values
}

func inFile(key string, err error) error {
	if err == nil {
		return nil
	}
	return state.InFile(key, err)
}
