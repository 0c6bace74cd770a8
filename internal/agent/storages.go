package agent

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path"
	"slices"
	"strings"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/mirror"
	"sauh.dev/sauh/internal/agent/replicate"
	"sauh.dev/sauh/internal/agent/task"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pending"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/dir"
	"sauh.dev/sauh/internal/storage/lvm"
	"sauh.dev/sauh/internal/storage/nfs"
	"sauh.dev/sauh/internal/storage/rbd"
	"sauh.dev/sauh/internal/storage/zfs"
)

const (
	// storageDeadline bounds each question to a storage.
	storageDeadline = 10 * time.Second
	// importPatience is how long the copy of an image may stand still. qemu-img tells of each hundredth: that of 16 TiB takes an hour and a half at 30 MiB/s.
	importPatience = 2 * time.Hour
)

// storagesDeps are the dependencies of [storages].
type storagesDeps struct {
	node    string
	st      store.Store
	mirror  *mirror.Mirror
	files   guestFiles
	quorate func() bool
	tasks   *task.List
	// mounts is the directory that records which exports the agent has mounted.
	mounts string
	// admit makes ready what a storage needs before it is tried; nil for nothing.
	admit func(ctx context.Context, s pveconf.Storage) error
}

// storages are the cluster's storages as this node uses them; it implements api.Storages.
type storages struct {
	storagesDeps

	local storageLocal
}

// newStorages returns a new [storages]. It starts nothing.
func newStorages(d storagesDeps) *storages {
	return &storages{storagesDeps: d, local: storageLocal{mounts: d.mounts}}
}

// storageSet is storage.cfg at one revision, on one node.
type storageSet struct {
	node  string
	all   []pveconf.Storage
	local *storageLocal
}

// storageLocal is what this node remembers of its storages beside their drivers, which are made for each use.
type storageLocal struct {
	waits  storage.Waits
	turns  storage.Turns
	mounts string // directory with the notes of what was mounted
	nfs    struct {
		once  sync.Once
		known bool
	}
}

// mountsNFS says whether this node's kernel has a client of NFS, which is asked once: it may load a module for it.
func (l *storageLocal) mountsNFS() bool {
	l.nfs.once.Do(func() { l.nfs.known = sys.KnowsFileSystem("nfs4") })
	return l.nfs.known
}

// place is where a probe finds a storage on this node: a directory, or what its driver calls it. "" if it cannot be opened as it is configured.
func (s *storages) place(x pveconf.Storage) string {
	if d, err := openStorage(x, s.node, &s.local); err == nil {
		if p, ok := d.(storage.Probed); ok {
			return p.Place()
		}
	}
	return x.Path
}

// known is storage.cfg as the mirror has it.
func (s *storages) known() (storageSet, error) {
	r, err := mirror.Decode(s.mirror.Snapshot(), storageCfgKey, pveconf.ParseStorages)
	return storageSet{s.node, r.Value, &s.local}, err
}

// read is storage.cfg, read linearizably: for whoever decides whether and how a guest is guarded.
func (s *storages) read(ctx context.Context) (storageSet, error) {
	all, err := readInForce(ctx, s.st, storageCfgKey, pveconf.ParseStorages)
	if err != nil {
		return storageSet{}, writeError("read storage.cfg", err)
	}
	return storageSet{s.node, all, &s.local}, nil
}

// driver opens a storage that this node may use.
func (s storageSet) driver(name string) (storage.Driver, error) {
	for _, x := range s.all {
		if x.ID == name {
			return openStorage(x, s.node, s.local)
		}
	}
	return nil, model.Errorf(model.ErrNotFound, "storage '%s' does not exist", name)
}

// of names the storages of disks, each once, in order.
func (s storageSet) of(disks []pveconf.Disk) []string {
	names, _ := volumesOf(disks, s.all)
	slices.Sort(names)
	return slices.Compact(names)
}

// localReason says which of the disks ties a guest to its node, "" for none.
func (s storageSet) localReason(disks []pveconf.Disk) string {
	_, local := volumesOf(disks, s.all)
	return local
}

// driver opens a storage that the mirror knows and this node may use.
func (s *storages) driver(name string) (storage.Driver, error) {
	set, err := s.known()
	if err != nil {
		return nil, err
	}
	return set.driver(name)
}

func openStorage(s pveconf.Storage, node string, local *storageLocal) (storage.Driver, error) {
	switch {
	case s.Unsupported != "":
		return nil, model.Errorf(model.ErrUnavailable, "storage '%s' cannot be used: %s", s.ID, s.Unsupported)
	case s.Disable:
		return nil, model.Errorf(model.ErrUnavailable, "storage '%s' is disabled", s.ID)
	case !s.OnNode(node):
		return nil, model.Errorf(model.ErrUnavailable, "storage '%s' is not for node %s (it is for %s)", s.ID, node, strings.Join(s.Nodes, ", "))
	}
	switch s.Type {
	case "nfs":
		return nfs.Open(nfs.Config{
			Name: s.ID, Server: s.Server, Export: s.Export, Path: s.Path, Options: s.Options, Client: s.Client, LateWrites: s.LateWrites, Content: s.Content,
			Waits: &local.waits, Notes: local.mounts,
		}, local.mountsNFS)
	case "zfspool":
		return zfs.New(zfs.Config{Name: s.ID, Pool: s.Pool, Blocksize: s.Blocksize, Sparse: s.Sparse, Content: s.Content, Waits: &local.waits, Turns: &local.turns})
	case "lvm", "lvmthin":
		return lvm.New(lvm.Config{Name: s.ID, Group: s.Group, Node: node, ThinPool: s.ThinPool, SafeRemove: s.SafeRemove, Content: s.Content, Waits: &local.waits})
	case storageRBD:
		return rbd.New(rbd.Config{
			Name: s.ID, Pool: s.Pool, Namespace: s.Namespace, User: cephUser(s, node), MonHost: s.Monitors, LateWrites: s.LateWrites, Content: s.Content,
			Turns: &local.turns,
		})
	}
	return dir.New(dir.Config{Name: s.ID, Path: s.Path, Shared: s.Shared, LateWrites: s.LateWrites, Content: s.Content, Mountpoint: s.Mountpoint, Waits: &local.waits})
}

// ListStorages implements api.Storages.
func (s *storages) ListStorages(ctx context.Context) ([]api.StorageInfo, error) {
	set, err := s.known()
	if err != nil {
		return nil, err
	}
	file, _ := s.mirror.Snapshot().Get(storageCfgKey)
	digest := pveconf.Digest(file.Value)
	out := make([]api.StorageInfo, len(set.all))
	var wg sync.WaitGroup
	for i, st := range set.all { // at once: one that hangs holds up no other
		wg.Go(func() {
			out[i] = s.info(ctx, st)
			out[i].Digest = digest
		})
	}
	wg.Wait()
	return out, nil
}

// info asks a storage for its space, for two seconds.
func (s *storages) info(ctx context.Context, st pveconf.Storage) api.StorageInfo {
	info := api.StorageInfo{Storage: st.ID, Type: st.Type, Path: st.Path, Content: strings.Join(st.Content, ","), Shared: st.Shared, LateWrites: st.LateWrites, Keys: keysOf(st), Skipped: !st.OnNode(s.node)}
	d, err := openStorage(st, s.node, &s.local)
	if err == nil {
		ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
		defer cancel()
		info.Capacity, err = d.Capacity(ctx)
	}
	if info.Active = err == nil; err != nil {
		info.Reason = err.Error()
	}
	return info
}

// keysOf are the keys of a storage's section.
func keysOf(st pveconf.Storage) map[string]string {
	keys := map[string]string{}
	for _, o := range st.Section.Options {
		keys[o.Key] = o.Value
	}
	return keys
}

// AddStorage implements api.Storages.
func (s *storages) AddStorage(ctx context.Context, name string, params map[string]string) error {
	if err := pveconf.ValidateStorageID(name); err != nil {
		return err
	}
	if err := checkContent(params); err != nil {
		return err
	}
	sec := pveconf.Section{Type: params["type"], ID: name}
	keys := make([]string, 0, len(params))
	for k := range params {
		if k != "type" && k != "storage" {
			keys = append(keys, k)
		}
	}
	slices.Sort(keys)
	if err := pveconf.CheckStorageKeys(sec.Type, keys); err != nil {
		return err
	}
	add, err := pveconf.StorageFromSection(withKeys(sec, keys, params))
	if err != nil {
		return err
	}
	set, err := s.read(ctx)
	if err != nil {
		return err
	}
	if err := besideOthers(add, set.all); err != nil { // before anything is waited for
		return err
	}
	if err := s.answers(ctx, add, true); err != nil {
		return err
	}
	if err := s.ownDirectory(ctx, add, set.all); err != nil {
		return err
	}
	return s.edit(ctx, "add storage "+name, func(all []pveconf.Storage) ([]pveconf.Storage, error) {
		return append(all, add), besideOthers(add, all)
	})
}

// withKeys is a section with the values of keys. What is empty is not written: to Proxmox VE an empty value is none, and there are clients that always name all nodes, or "".
func withKeys(sec pveconf.Section, keys []string, values map[string]string) pveconf.Section {
	for _, k := range keys {
		if values[k] == "" {
			sec = sec.Without(k)
		} else {
			sec = sec.With(k, values[k])
		}
	}
	return sec
}

// checkContent refuses what storage.cfg cannot say. Which words there are StorageFromSection knows: they are those of Proxmox VE, and what a storage holds of which Sauh
// has none is kept for whoever asks.
func checkContent(params map[string]string) error {
	if content, given := params["content"]; given && len(pveconf.SplitList(content)) == 0 {
		return model.Invalidf("content", "it is empty: write none for a storage that holds nothing")
	}
	return nil
}

// VolumePath implements api.Storages.
func (s *storages) VolumePath(ctx context.Context, volid string) (string, error) {
	name, _ := volumeStorage(volid)
	d, err := s.driver(name)
	if err != nil {
		return "", err
	}
	ctx, cancel := context.WithTimeout(ctx, storageDeadline)
	defer cancel()
	return pathOf(ctx, d, volid)
}

// pathOf is where a volume is, or an image to be imported, which no QEMU may open.
func pathOf(ctx context.Context, d storage.Driver, volid string) (string, error) {
	if k, ok := d.(storage.Keeper); ok && storage.IsImport(volid) {
		return k.FileToImport(ctx, volid)
	}
	path, _, err := d.File(ctx, volid)
	return path, err
}

// answers refuses a storage that no node could use, or that this one should have and cannot reach, or cannot write to where that is to be tried.
func (s *storages) answers(ctx context.Context, add pveconf.Storage, writing bool) error {
	if add.Unsupported != "" {
		return model.Invalidf("type", "storage type %q cannot be used: %s", add.Type, add.Unsupported)
	}
	d, err := openStorage(add, s.node, &s.local)
	switch {
	case err != nil && add.OnNode(s.node):
		return err
	case err != nil:
		return nil // it is another node's
	}
	if s.admit != nil && add.OnNode(s.node) {
		if err := s.admit(ctx, add); err != nil {
			return err
		}
	}
	ctx, cancel := context.WithTimeout(ctx, storageDeadline)
	defer cancel()
	_, err = d.Capacity(ctx)
	if t, ok := d.(storage.Tried); ok && err == nil && writing {
		err = t.TryWriting(ctx)
	}
	return err
}

// besideOthers refuses a storage with the name or the volumes of another.
func besideOthers(add pveconf.Storage, all []pveconf.Storage) error {
	for _, x := range all {
		if x.ID == add.ID {
			return model.Errorf(model.ErrExists, "create storage failed: storage ID '%s' already defined", add.ID)
		}
		if key, what := sameData(x, add); key != "" {
			return model.Invalidf(key, "storage %s has %s already, and a volume must have one name", x.ID, what)
		}
	}
	return nil
}

// sameData says by which key two storages have the same volumes, and where these are; "" if by none. What lies on a server is the same from whichever node.
func sameData(x, add pveconf.Storage) (key, what string) {
	meet := sameNodes(x.Nodes, add.Nodes)
	switch {
	case meet && x.Path != "" && add.Path != "" && path.Clean(x.Path) == path.Clean(add.Path):
		return "path", "the directory " + x.Path
	case x.Export != "" && add.Export != "" && path.Clean(x.Export) == path.Clean(add.Export) && strings.EqualFold(x.Server, add.Server):
		return "export", "the export " + x.Server + ":" + x.Export
	case meet && x.Group != "" && x.Group == add.Group && x.ThinPool == add.ThinPool:
		return "vgname", "the volumes of " + strings.TrimSuffix(x.Group+"/"+x.ThinPool, "/")
	case x.Pool != "" && x.Type == add.Type && x.Pool == add.Pool && x.Namespace == add.Namespace && (meet || x.Shared && x.Monitors == add.Monitors):
		return "pool", "the pool " + strings.TrimSuffix(x.Pool+"/"+x.Namespace, "/")
	}
	return "", ""
}

// ownDirectory refuses a storage whose directory another one has by another path, as this node sees it: through a link, or mounted twice. One that does not answer
// is passed over.
func (s *storages) ownDirectory(ctx context.Context, add pveconf.Storage, all []pveconf.Storage) error {
	stat := func(x pveconf.Storage) os.FileInfo {
		if x.Path == "" || !x.OnNode(s.node) {
			return nil
		}
		ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
		defer cancel()
		info, err := storage.Within(ctx, func() (os.FileInfo, error) { return os.Stat(x.Path) }, func(cause error) error { return cause })
		if err != nil {
			return nil
		}
		return info
	}
	here := stat(add)
	if here == nil {
		return nil
	}
	for _, x := range all {
		if x.ID == add.ID || x.Path == add.Path { // besideOthers sees the latter
			continue
		}
		if there := stat(x); there != nil && os.SameFile(here, there) {
			return model.Invalidf("path", "%s is the directory %s, which storage %s has already, and a volume must have one name", add.Path, x.Path, x.ID)
		}
	}
	return nil
}

// sameNodes reports whether two lists of nodes, of which an empty one means all, have one in common.
func sameNodes(a, b []string) bool {
	return len(a) == 0 || len(b) == 0 || slices.ContainsFunc(a, func(n string) bool { return slices.Contains(b, n) })
}

// RemoveStorage implements api.Storages: the entry goes with the rights on it, or the next storage of that name would begin with them; the data stays.
func (s *storages) RemoveStorage(ctx context.Context, name string) error {
	remove := func(all []pveconf.Storage) ([]pveconf.Storage, error) {
		i := slices.IndexFunc(all, func(x pveconf.Storage) bool { return x.ID == name })
		if i < 0 {
			return nil, model.Errorf(model.ErrNotFound, "storage '%s' does not exist", name)
		}
		return slices.Delete(all, i, i+1), s.unused(ctx, name)
	}
	err := editKeys(ctx, s.st, "remove storage "+name, []string{storageCfgKey, fenceCfgKey, bookKeys()[0]}, func(old [][]byte) ([][]byte, error) {
		next, err := editedStorages(old[0], remove)
		rest := withoutStorage(old[1], name)
		if err == nil && len(fenceNames(rest)) < len(fenceNames(old[1])) {
			err = s.nobodyRefused(name)
		}
		users := old[2]
		if c, _ := access.Parse(users); c.ForgetStorage(name) {
			users = c.Print()
		}
		return [][]byte{next, rest, users}, err
	})
	if err != nil {
		return err
	}
	return awaitOwn(ctx, s.st, s.mirror, storageCfgKey)
}

// unused refuses a storage on which a guest has a volume by now, or a script that its node runs: another storage of that name would have others. Whoever changes one
// asks last, when nothing is left to wait for.
func (s *storages) unused(ctx context.Context, name string) error {
	if err := awaitOwn(ctx, s.st, s.mirror, storageCfgKey); err != nil {
		return err
	}
	for _, g := range s.files.list() {
		if g.err != nil && bytes.Contains(g.raw, []byte(name+":")) {
			return model.Errorf(model.ErrBusy, "storage '%s' is named in the file of guest %s on %s, which cannot be read: mend that first", name, g.id, g.node)
		}
		for _, snippet := range pending.Snippets(g.conf) {
			if st, _ := volumeStorage(snippet); st == name {
				return model.Errorf(model.ErrBusy, "storage '%s' holds %s, which guest %s or a snapshot of it names as hookscript or in cicustom: take it out there first", name, snippet, g.id)
			}
		}
		for _, volume := range append(pending.Volumes(g.conf), g.conf.KeptVolumes()...) {
			if st, _ := volumeStorage(volume); st == name {
				return model.Errorf(model.ErrBusy, "storage '%s' holds volume %s of guest %s: move or destroy that first", name, volume, g.id)
			}
		}
	}
	return s.nothingLost(name)
}

// nothingLost refuses a storage on which a lost node has disks that are yet to be set aside, of a guest that went on elsewhere.
func (s *storages) nothingLost(name string) error {
	all, err := mirror.List[model.Failover](s.mirror.Snapshot(), model.FailoverPrefix)
	for key, rec := range all {
		for _, volume := range rec.Value.Volumes {
			if st, _ := volumeStorage(volume); st == name && !rec.Value.Settled {
				id, node, _ := model.ParseFailoverKey(model.FailoverPrefix + key)
				return model.Errorf(model.ErrBusy, "storage '%[1]s' holds %[2]s, which node %[3]s has not set aside since it was lost with guest %[4]s: switch that node on, or take it out with `sauh cluster remove %[3]s`", name, volume, node, id)
			}
		}
	}
	return err
}

func (s *storages) edit(ctx context.Context, what string, f func([]pveconf.Storage) ([]pveconf.Storage, error)) error {
	err := editFile(ctx, s.st, what, storageCfgKey, func(old []byte) ([]byte, error) {
		return editedStorages(old, f)
	})
	if err != nil {
		return err
	}
	return awaitOwn(ctx, s.st, s.mirror, storageCfgKey)
}

// editedStorages is storage.cfg after a change; it may be empty, and stays.
func editedStorages(old []byte, f func([]pveconf.Storage) ([]pveconf.Storage, error)) ([]byte, error) {
	all, err := pveconf.ParseStorages(old)
	if err != nil {
		return nil, err
	}
	if all, err = f(all); err != nil {
		return nil, err
	}
	next, err := pveconf.PrintStorages(all)
	if next == nil {
		next = []byte{}
	}
	return next, err
}

// Content implements api.Storages.
func (s *storages) Content(ctx context.Context, name string) ([]storage.Volume, error) {
	d, err := s.driver(name)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, storageDeadline)
	defer cancel()
	return d.List(ctx)
}

// AllocateVolume implements api.Storages.
func (s *storages) AllocateVolume(ctx context.Context, name string, a storage.Allocation) (storage.Volume, error) {
	d, err := s.driver(name)
	if err != nil {
		return storage.Volume{}, err
	}
	if !s.quorate() {
		return storage.Volume{}, writeError("allocate a volume on "+name, store.ErrNoQuorum)
	}
	ctx, cancel := context.WithTimeout(ctx, storageDeadline)
	defer cancel()
	return d.Allocate(ctx, a)
}

// userOf says which guest's file needs a volume that this node sees, now, from its next start on or in a snapshot: "virtio0 of guest 101 on n2"; "" for
// none but except's. On a storage that is not shared another node's guests have volumes of their own.
func (s *storages) userOf(volid string, except model.VMID) string {
	set, _ := s.known() // if it cannot be read, each may be shared
	here := set.localReason([]pveconf.Disk{{Volume: volid}}) != ""
	for _, g := range s.files.list() {
		if g.id == except || here && g.node != s.node || !bytes.Contains(g.raw, []byte(storage.BaseName(volid))) {
			continue
		}
		if g.err != nil {
			return fmt.Sprintf("named in the file of guest %s on %s, which cannot be read", g.id, g.node)
		}
		if key := pending.UsedBy(g.conf, volid); key != "" {
			return fmt.Sprintf("%s of guest %s on %s", key, g.id, g.node)
		}
	}
	return ""
}

// copiesFrom is a replication job whose copies HA may use, and that can copy a guest's disks from a storage; "" for none.
func (s *storages) copiesFrom(id model.VMID, name string) string {
	set, err := s.known()
	jobs, err2 := mirror.Decode(s.mirror.Snapshot(), replicationCfgKey, pveconf.ParseReplications)
	if err != nil || err2 != nil {
		return ""
	}
	for _, job := range jobs.Value {
		if job.Guest != id || job.Target == s.node || job.Disable || job.Remove != "" || job.MaxLoss == 0 {
			continue
		}
		drv, err := storageSet{job.Target, set.all, set.local}.driver(name)
		if _, can := drv.(replicate.Storage); err == nil && can {
			return job.ID
		}
	}
	return ""
}

// neededElsewhere refuses to delete a volume that a guest of another node needs here: a replica, a disk that is arriving, or one that is yet to be set aside.
func (s *storages) neededElsewhere(ctx context.Context, d storage.Driver, volid string) error {
	snap := s.mirror.Snapshot()
	jobs, err := mirror.Decode(snap, replicationCfgKey, pveconf.ParseReplications)
	if err != nil {
		return inFile(replicationCfgKey, err)
	}
	for _, j := range jobs.Value {
		if j.Target != s.node || j.Remove != "" || !madeFor(j.Guest, volid) {
			continue
		}
		if r, ok := d.(storage.Replicator); ok {
			if l, err := r.Lineage(ctx, volid); err == nil && l.Replica {
				return model.Errorf(model.ErrBusy, "volume %s is the copy of replication job %s: `sauh replication remove %s` deletes it", volid, j.ID, j.ID)
			}
		}
	}
	for _, g := range s.files.list() {
		if !madeFor(g.id, volid) {
			continue
		}
		if _, moves := snap.Get(model.IntentPrefix + g.id.String()); moves {
			return model.Errorf(model.ErrBusy, "guest %s is being migrated: wait until it has arrived", g.id)
		}
		return unsettled(snap, g.id, s.node)
	}
	return nil
}

// DeleteVolume implements api.Storages. A volume that a guest needs is refused.
func (s *storages) DeleteVolume(ctx context.Context, volid string) (string, error) {
	name, ok := volumeStorage(volid)
	if !ok {
		return "", model.Invalidf("volume", "%q is not a volume id: use <storage>:<name> as `sauh storage content` prints it", volid)
	}
	if user := s.userOf(volid, 0); user != "" {
		return "", model.Errorf(model.ErrBusy, "volume %s is %s: detach it first", volid, user)
	}
	if !s.quorate() {
		return "", writeError("delete "+volid, store.ErrNoQuorum)
	}
	d, err := s.driver(name)
	if err != nil {
		return "", err
	}
	asking, cancel := context.WithTimeout(ctx, storageDeadline)
	defer cancel()
	if err := s.neededElsewhere(asking, d, volid); err != nil {
		return "", err
	}
	return s.tasks.Start(ctx, "imgdel", name, func(ctx context.Context, t *task.Task) error {
		t.Logf("delete volume %s", volid)
		ctx, cancel := context.WithTimeout(ctx, storageDeadline)
		defer cancel()
		if err := d.Delete(ctx, volid); err != nil {
			return err
		}
		return s.forgetUnused(ctx, volid)
	})
}

// forgetUnused takes a volume that is gone out of the files of this node's guests.
func (s *storages) forgetUnused(ctx context.Context, volid string) error {
	names := func(p pveconf.Prop) bool { return p.Value == volid }
	for _, g := range s.files.list() {
		if g.node != s.node || !slices.ContainsFunc(g.conf.Unused(), names) {
			continue
		}
		err := diskFiles{s.node, s.st}.Edit(ctx, g.id, "forget "+volid, func(conf *pveconf.Guest) error {
			conf.DropUnused(volid)
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// file returns the path that a guest opens for a volume, and its format.
func (s storageSet) file(ctx context.Context, volid string) (string, storage.Format, error) {
	name, ok := volumeStorage(volid)
	if !ok {
		return "", "", model.Invalidf("volume", "%q is not a volume id", volid)
	}
	d, err := s.driver(name)
	if err != nil {
		return "", "", err
	}
	ctx, cancel := context.WithTimeout(ctx, storageDeadline)
	defer cancel()
	return d.File(ctx, volid)
}

// shared reports whether a storage exists and is shared between the nodes.
func (s *storages) shared(name string) bool {
	set, err := s.known()
	return err == nil && slices.ContainsFunc(set.all, func(x pveconf.Storage) bool { return x.ID == name && x.Shared })
}

// on returns the same storages as another node sees them.
func (s storageSet) on(node string) storageSet { return storageSet{node, s.all, s.local} }

// waits tracks the operations of this node that hang on a storage.
func (s *storages) waits() *storage.Waits { return &s.local.waits }
