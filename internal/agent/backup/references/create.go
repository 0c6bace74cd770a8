package references

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/sdn"
	"sauh.dev/sauh/internal/core/vzdump"
)

// Each function in this file requires the privileges of the API route that creates its setting. A reference is a
// cluster setting that refers to the guest. Its field Sole marks a job or rule that has no effect without the guest,
// and so was deleted together with it.

// errRemoved reports a missing job or rule that also covered other guests. Destroying this guest did not delete it, so
// a user may have removed it on purpose.
var errRemoved = errors.New("it no longer exists")

func (p *Plan) addForward(ctx context.Context, f sdn.Forward) error {
	f.VMID = p.request.VMID
	err := p.requirePrivilegeOnGuest("VM.Config.Network")
	if err == nil && (f.Port < sdn.FirstForwardPort || f.Port > sdn.LastForwardPort) {
		err = p.requirePrivilege("/", "Sys.Modify")
		if !p.sameCluster() { // otherwise whoever wrote the foreign backup could claim a port such as 443 on every node
			err = errOtherCluster
		}
	}
	if err != nil {
		return err
	}
	network, err := p.Networks.ForwardNetwork(f.VMID, f.Network)
	if err == nil {
		err = p.requirePrivilege(sdn.ACLPath(network.Zone, network.Name), "SDN.Use")
	}
	if err != nil {
		return err
	}
	f.Network = network.Name
	if _, err = p.Forwards.AddForward(ctx, f); errors.Is(err, model.ErrExists) {
		return fmt.Errorf("the port is now forwarded elsewhere; it led to port %d of the guest", f.GuestPort)
	}
	return err
}

func (p *Plan) joinBackupJob(ctx context.Context, r reference, logf guest.Logf) error {
	if !p.sameCluster() {
		return errOtherCluster
	}
	if err := p.requirePrivilege("/", "Sys.Modify"); err != nil {
		return err
	}
	inventory, err := p.Jobs.BackupInventory()
	if err != nil {
		return err
	}
	id := p.request.VMID.String()
	var job vzdump.Job
	err = p.Jobs.EditBackupJobs(ctx, func(f *vzdump.JobFile) (err error) {
		if job, err = f.Job(r.ID); err != nil {
			if job, err = p.rebuildDeletedJob(r); err != nil {
				return err
			}
			return cmp.Or(p.checkJobAllowed(job, inventory), f.Add(job))
		}
		key, compatible := "vmid", len(job.VMIDs) > 0
		if r.Type == api.RefExclusion {
			key, compatible = "exclude", job.All || job.Pool != ""
		}
		if !compatible {
			return errors.New("the job now selects its guests in another way")
		}
		job = job.Changed(map[string]string{key: job.Values[key] + "," + id}, nil)
		return cmp.Or(p.checkJobAllowed(job, inventory), f.Set(job))
	})
	owner, _ := state.OwnerIn(p.Cache.Snapshot(), p.request.VMID)
	if err == nil && r.Type == api.RefBackupJob && job.Node != "" && job.Node != owner.Node {
		logf("WARN: backup job %s skips the guest, because it runs only on node %s; change that with "+
			"`sauh backup job set %[1]s --node`", job.ID, job.Node)
	}
	return err
}

// rebuildDeletedJob rebuilds a job that was deleted together with its only guest.
func (p *Plan) rebuildDeletedJob(r reference) (job vzdump.Job, err error) {
	switch {
	case !r.Sole:
		return job, errRemoved
	// after a disaster recovery or a restore of the cluster, the original cluster may still exist and run the job
	case p.saved.Generation != p.generation():
		return job, errors.New("the cluster was recovered or restored after the backup")
	case strings.Contains(r.ID, "/"): // such an ID cannot appear in an API path
		return job, errors.New("its name is invalid")
	}
	// These options are refused even for root, who cannot inspect the job before the restore.
	for _, key := range []string{"script", "dumpdir", "tmpdir", "job-id", "stdout"} {
		if r.Values[key] != "" {
			return job, fmt.Errorf("a backup cannot set the option %s", key)
		}
	}
	fleecing, _ := vzdump.ParseProperties("fleecing", r.Values["fleecing"]) // checkJobAllowed refuses an invalid value
	if storage, ok := fleecing.Get("storage"); ok {
		err = p.requirePrivilege("/storage/"+storage, "Datastore.AllocateSpace")
	}
	return vzdump.NewJob(r.ID, r.Values).Changed(map[string]string{"vmid": p.request.VMID.String()}, nil), err
}

// checkJobAllowed checks that a job can run, and that the caller may prune the backups of its target.
func (p *Plan) checkJobAllowed(job vzdump.Job, inventory vzdump.Inventory) error {
	o, err := inventory.Options(job)
	switch {
	case err != nil:
		return err
	case o.DumpDir != "" && !p.isRoot():
		return model.Errorf(model.ErrForbidden, "only root@pam can edit a job with the option dumpdir")
	}
	return p.requirePrivilege("/storage/"+o.Storage, "Datastore.Allocate")
}

func (p *Plan) addReplication(ctx context.Context, values map[string]string) error {
	if err := p.requirePrivilege("/vms", "VM.Replicate"); err != nil {
		return err
	}
	setup := api.ReplicationSetup{VMID: p.request.VMID, Values: state.Without(values, "remove_job")}
	_, err := p.SetUpReplication(ctx, setup)
	if err != nil { // the former target may be gone, or may now have the guest
		setup.Values = state.Without(setup.Values, "target")
		_, err = p.SetUpReplication(ctx, setup)
	}
	return err
}

// addDefaultHAResource adds an HA resource with default settings, as launching a guest with HA does. It serves callers
// who lack the privilege to choose the settings.
func (p *Plan) addDefaultHAResource(ctx context.Context, saved map[string]string, logf guest.Logf) error {
	if err := p.requirePrivilegeOnGuest("VM.PowerMgmt"); err != nil {
		return err
	}
	r := api.HAResource{
		SID: p.request.Kind.SID(p.request.VMID), State: string(p.haState(pveconf.HAState(saved["state"]))),
	}
	err := p.enableHA(ctx, r, logf)
	if omittedKeys := slices.Sorted(maps.Keys(state.Without(saved, "state"))); err == nil && len(omittedKeys) > 0 {
		logf("WARN: its HA resource has default settings; ask an administrator to set %q again",
			strings.Join(omittedKeys, ", "))
	}
	return err
}

func (p *Plan) addHAResource(ctx context.Context, values map[string]string, logf guest.Logf) error {
	if p.requirePrivilege("/", "Sys.Console") != nil {
		return p.addDefaultHAResource(ctx, values, logf)
	}
	r := api.HAResource{
		SID: p.request.Kind.SID(p.request.VMID), State: string(p.haState(pveconf.HAState(values["state"]))),
		Comment: values["comment"], Values: state.Without(state.Without(values, "state"), "comment"),
	}
	after := r.Values["after"]
	if !p.sameCluster() {
		delete(r.Values, "after")
	}
	err := p.enableHA(ctx, r, logf)
	if invalid, ok := errors.AsType[*model.InvalidError](err); ok && invalid.Param == "after" {
		delete(r.Values, "after")
		err = p.enableHA(ctx, r, logf)
	}
	if err == nil && after != r.Values["after"] {
		logf("WARN: %s no longer starts after %s; set that again with `sauh ha set %[1]s --after`", r.SID, after)
	}
	return err
}

// haState returns the state to request for the restored HA resource, given its state in the backup.
func (p *Plan) haState(saved pveconf.HAState) pveconf.HAState {
	keepSavedState := saved == pveconf.HAIgnored || saved == pveconf.HADisabled && !p.started
	switch {
	case keepSavedState && !p.request.HAManaged:
		return saved
	case p.started:
		return pveconf.HAStarted
	}
	return pveconf.HAStopped
}

// enableHA adds an HA resource, with a replication job if the guest has local disks and no job.
func (p *Plan) enableHA(ctx context.Context, r api.HAResource, logf guest.Logf) error {
	err := p.AddHAResource(ctx, r)
	missing, ok := errors.AsType[*api.NoReplicaError](err)
	if !ok {
		return err
	}
	if err := p.requirePrivilege("/vms", "VM.Replicate"); err != nil && missing.Job == "" {
		return err
	}
	job, err := p.SetUpReplication(ctx, api.ReplicationSetup{VMID: missing.VMID, Job: missing.Job, HA: &r})
	if err == nil {
		logf("NOTE: the guest cannot fail over until job %s has replicated it to node %s; see task %s",
			job.ID, job.Target, job.UPID)
	}
	return err
}

func (p *Plan) joinRule(ctx context.Context, r reference) error {
	if !p.sameCluster() {
		return errOtherCluster
	}
	file, err := p.Rules.Rules(ctx)
	if err := cmp.Or(p.requirePrivilege("/", "Sys.Console"), err); err != nil {
		return err
	}
	withGuest := func(sids []string) string {
		return strings.Join(append(sids, p.request.Kind.SID(p.request.VMID)), ",")
	}
	i := slices.IndexFunc(file.List, func(rule api.Section) bool { return rule.ID == r.ID })
	switch {
	case i < 0 && !r.Sole:
		return errRemoved
	case i < 0:
		values := state.Without(r.Values, "resources")
		values["resources"] = withGuest(withoutGuest(pveconf.SplitList(r.Values["resources"]), p.saved.VMID))
		return p.Rules.AddRule(ctx, api.Section{Type: r.RuleType, ID: r.ID, Values: values})
	case file.List[i].Type != r.RuleType:
		return errors.New("a rule of another type now has its name")
	}
	members := withGuest(pveconf.SplitList(file.List[i].Values["resources"]))
	return p.Rules.SetRule(ctx, r.ID, api.Edit{Set: map[string]string{"resources": members}, Digest: file.Digest})
}
