package restore

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/agent/cluster/nicfilter"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/runtime/addresses"
	"sauh.dev/sauh/internal/agent/runtime/provision"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/limits"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/vzdump"
	"sauh.dev/sauh/internal/storage"
)

// open finds a backup and reads its manifest.
func (s *Service) open(ctx context.Context, archive string) (src source, m backup.Manifest, err error) {
	if src.location, src.name, err = s.Catalog.Resolve(ctx, archive); err != nil {
		return src, m, err
	}
	if m, err = s.Engine.Manifest(ctx, src.location, src.name); err != nil {
		return src, m, fmt.Errorf("read %s: %w", archive, err)
	}
	return src, m, nil
}

// openStream makes the standard input of a command the job's source, and reads its manifest.
func (s *Service) openStream(ctx context.Context, j *job, socket string) (err error) {
	j.Archive = "standard input"
	if j.location.Stream, err = backup.DialStream(ctx, socket); err != nil {
		return err
	}
	if err := j.location.Stream.ReadHead(ctx); err != nil {
		return err
	}
	j.manifest, err = s.Engine.Manifest(ctx, j.location, "")
	return err
}

// guestIn returns the kind and the configuration file of the guest in a backup.
func guestIn(archive string, m backup.Manifest) (model.GuestKind, []byte, error) {
	kind, name := model.VM, backup.VMConfig
	switch m.Type {
	case backup.VM:
	case backup.Container:
		kind, name = model.CT, backup.ContainerConfig
	case backup.Cluster:
		return "", nil, model.Errorf(model.ErrInvalid, "%s is a backup of the cluster configuration, not of a guest",
			archive)
	}
	file, ok := m.Files[name]
	if !ok {
		return "", nil, model.Errorf(model.ErrInvalid, "%s has no guest configuration (%s)", archive, name)
	}
	return kind, file, nil
}

// plan completes a job whose request and manifest are set, and checks the caller's permissions. It returns the restore
// steps for the guest's kind (VM or container), and changes nothing outside j. A boot test restores into a temporary
// guest without a network, to check that the backup boots.
func (s *Service) plan(ctx context.Context, j *job) (kind, error) {
	k := s.kindOf(j.Kind)
	var err error
	if j.storages, err = s.Storages.Cached(); err != nil {
		return nil, err
	}
	if err := s.parse(j); err != nil {
		return nil, err
	}
	if err := k.plan(ctx, j); err != nil {
		return nil, err
	}
	if j.bootTest {
		err = k.isolate(j)
	} else {
		err = s.planFirewall(ctx, j)
	}
	if err != nil {
		return nil, err
	}
	planned, err := j.planned()
	if err != nil {
		return nil, err
	}
	if err := j.authorize(ctx, planned); err != nil {
		return nil, err
	}
	if j.bootTest {
		return k, nil
	}
	return k, s.check(ctx, j, planned)
}

func (j *job) authorize(ctx context.Context, planned *pveconf.Guest) error {
	if j.Authorize == nil {
		return nil
	}
	p := api.RestorePlan{Kind: j.Kind, Values: asCreateParams(planned), Pool: j.Pool, Firewall: j.firewall != nil}
	if j.replaced != nil {
		p.Replaced = asCreateParams(j.replaced)
	}
	return j.Authorize(ctx, p)
}

// parse reads the backup's configuration into the job.
func (s *Service) parse(j *job) error {
	kind, file, err := guestIn(j.Archive, j.manifest)
	if err != nil {
		return err
	}
	if kind != j.Kind {
		command := "sauh backup restore"
		if j.location.Stream != nil {
			command = map[model.GuestKind]string{model.VM: "qmrestore - VMID", model.CT: "pct restore VMID -"}[kind]
		}
		return model.Invalidf("archive", "%s is the backup of a %s, not of a %s; use `%s`",
			j.Archive, kind.Noun(), j.Kind.Noun(), command)
	}
	if err := state.CheckGuestSize(j.VMID, file); err != nil {
		return err
	}
	j.saved, err = vzdump.ParseSavedConfig(kind, file)
	if err != nil { // the request may override the invalid option
		j.saved, err = vzdump.ParseSavedConfig(kind, file, slices.Collect(maps.Keys(j.Params))...)
	}
	if err != nil {
		return model.Errorf(model.ErrInvalid,
			"the configuration in %s is invalid: %v; override the option in the request",
			j.Archive, err)
	}
	for _, loss := range j.saved.Dropped {
		j.warn("%s is not restored: %s", loss.What, loss.Why)
	}
	j.conf = j.saved.Config.Clone()
	return nil
}

// planned returns the configuration with "STORAGE:1" for each volume that is yet to be created.
func (j *job) planned() (*pveconf.Guest, error) {
	conf := j.conf.Clone()
	for _, v := range j.volumes {
		if v.size <= 0 || v.size > storage.MaxSize {
			return nil, fmt.Errorf("%s: %w", v.key, storage.InvalidSizeError(v.size))
		}
		if err := v.attach(conf, v.storage+":1"); err != nil {
			return nil, err
		}
	}
	return conf, state.CheckGuestSize(j.VMID, conf.Bytes())
}

// asCreateParams returns the settings of a configuration as the parameters of a request that creates such a guest.
func asCreateParams(conf *pveconf.Guest) map[string]string {
	values := conf.Values()
	delete(values, "meta")
	if conf.Kind() == model.CT {
		api.AddRawKeys(values, conf.Container().Raw)
		return values
	}
	for _, d := range conf.Drives() {
		if name, _ := state.VolumeStorage(d.Volume); d.CloudInit() {
			values[d.Key] = d.Props.Set("file", name+":cloudinit").Print(pveconf.DiskFormat())
		}
	}
	return values
}

// planFirewall selects the backup's firewall file for the restore. As in Proxmox VE, a guest keeps its rules if the
// backup has none.
func (s *Service) planFirewall(ctx context.Context, j *job) error {
	name := backup.VMFirewall
	if j.Kind == model.CT {
		name = backup.ContainerFirewall
	}
	file, key := j.manifest.Files[name], state.GuestFirewallKey(j.VMID)
	if len(file) == 0 {
		return nil
	}
	if err := limits.CheckFile(key, nil, file); err != nil {
		return fmt.Errorf("the firewall rules in %s: %w", j.Archive, err)
	}
	current, err := state.Read(ctx, s.Store, key)
	if err != nil || bytes.Equal(current.Value, file) {
		return state.WriteError("read the firewall rules of guest "+j.VMID.String(), err)
	}
	if err := nicfilter.ValidateGuest(s.Files.Cache.Snapshot(), file); err != nil {
		j.warn("the restored firewall rules are not valid in this cluster; correct firewall/%s.fw: %v", j.VMID, err)
	}
	j.firewall = file
	return nil
}

// check refuses a restore that would certainly fail after its data has been written, and warns about settings that will
// not work.
func (s *Service) check(ctx context.Context, j *job, planned *pveconf.Guest) error {
	// The backup also has the cluster settings that referred to the guest, such as its pool and HA resource. Unless the
	// request names a pool, the guest returns to its former one if the caller may add it and the checks below pass.
	j.references = s.References.Plan(j.GuestRestoreRequest, j.manifest.Files[backup.References], j.replaced != nil)
	j.Pool = j.references.Pool(func(pool string) error {
		inPool := *j
		inPool.Pool = pool
		return cmp.Or(s.addToPool(ctx, &inPool, &store.Txn{}), s.Quotas.Check(ctx, inPool.quotaChange()),
			inPool.authorize(ctx, planned))
	})
	if err := s.addToPool(ctx, j, &store.Txn{}); err != nil {
		return err
	}
	if err := j.checkHA(planned, s.Resources.IsManaged(j.VMID)); err != nil {
		return err
	}
	if j.replaced != nil {
		// refuse a replacement after which HA could no longer recover the guest on another node
		if err := s.Recoverable.CheckGuest(j.VMID, j.replaced, planned); err != nil {
			return err
		}
		if err := s.checkUnused(ctx, j); err != nil {
			return err
		}
	} else if err := (state.NewGuest{Node: s.Node, ID: j.VMID, Kind: j.Kind}).CheckContainer(ctx, s.Store); err != nil {
		return err
	}
	for _, problem := range provision.Problems(ctx, j.conf) {
		j.warn("correct this setting after the restore: %s", problem)
	}
	// Report the settings that Sauh ignores, and the unmet ones, which have no effect because a setting that they
	// depend on is missing or conflicts.
	for _, loss := range slices.Concat(pveconf.IgnoredGuestSettings(j.conf), pveconf.Unmet(j.conf)) {
		j.note("%s", loss.Warning())
	}
	s.warnOfDuplicateMACs(j)
	s.warnOfDuplicateIdentity(j)
	return s.checkQuota(ctx, j)
}

func (j *job) checkHA(planned *pveconf.Guest, managed bool) error {
	if planned.Template() && (j.Start || j.HAManaged || managed) {
		return model.Invalidf("archive", "%s is the backup of a template, which cannot be started or HA-managed; "+
			"restore it to a new ID without start and ha-managed", j.Archive)
	}
	// A guest cannot run on another node if it uses resources of this host, or needs a disk on local storage.
	why, remedy := planned.HostAccess(), "remove that setting"
	if why == "" {
		why = j.storages.LocalReason(state.EssentialDisks(planned.Disks(), j.storages.All))
		remedy = "use a shared storage or replicate the guest"
	}
	switch {
	case why == "":
	case managed:
		j.warn("the guest is HA-managed, but %s; no other node can recover it until you %s", why, remedy)
	case j.HAManaged:
		return model.Invalidf("ha-managed", "%s, so no other node could start the guest; restore it without HA, "+
			"and enable HA after you %s", why, remedy)
	}
	return nil
}

func (s *Service) warnOfDuplicateMACs(j *job) {
	for _, nic := range j.conf.Nets() {
		same := func(other pveconf.Net) bool { return nic.MAC != "" && strings.EqualFold(other.MAC, nic.MAC) }
		for _, g := range s.Files.List() {
			if g.ID != j.VMID && g.Err == nil && g.Config.Lock() != pveconf.LockCreate &&
				slices.ContainsFunc(g.Config.Nets(), same) {
				j.warn("%s: guest %s has the same MAC address %s; do not run both, or restore with --unique",
					nic.Key, g.ID, nic.MAC)
			}
		}
	}
}

// warnOfDuplicateIdentity names the guests with the same static IP address or name, which --unique does not change.
func (s *Service) warnOfDuplicateIdentity(j *job) {
	claims := addresses.StaticClaims(j.conf)
	for _, g := range s.Files.List() {
		if g.ID == j.VMID || g.Err != nil || g.Config.Lock() == pveconf.LockCreate || g.Config.Template() {
			continue
		}
		for _, c := range addresses.StaticClaims(g.Config) {
			if slices.Contains(claims, c) {
				j.warn("guest %s has the same IP address %s on %s; change it before you run both",
					g.ID, c.Address, c.Bridge)
			}
		}
		if name := j.conf.Name(); j.replaced == nil && name != "" && name == g.Config.Name() {
			j.note("guest %s is also named %s; consider another name, such as %[2]s-restored", g.ID, name)
		}
	}
}
