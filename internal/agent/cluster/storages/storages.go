package storages

import (
	"cmp"
	"context"
	"os"
	"path"
	"slices"
	"strings"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/recoverable"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/dir"
	"sauh.dev/sauh/internal/storage/drivers"
	"sauh.dev/sauh/internal/storage/mount"
)

const (
	// Timeout bounds a request that needs no storage driver. For the others, see [Service.Timeout].
	Timeout = 10 * time.Second
)

// Deps are the dependencies of [Service].
type Deps struct {
	Node    string
	Store   store.Store
	Cache   *storecache.Cache
	Files   state.Guests
	Quorate func() bool
	Tasks   *task.List
	// Profile is the cluster's lease timing, which lengthens the timeouts on slow machines.
	Profile lease.Params
	// Mounts is the directory that records which storages the agent has mounted.
	Mounts string
	// Seen is the directory that records which directory storages the node has used. If it is "", the node creates no
	// storage directories.
	Seen string
	// Caches is the directory for the caches of backup repositories, and Engine opens the repositories.
	Caches string
	Engine func() backup.Engine
	// Admit grants this node access to a storage before its first use. It may be nil.
	Admit func(ctx context.Context, s pveconf.Storage) error
	// CopiedFrom returns the node that has the original of a guest's local snippet, or "".
	CopiedFrom func(id model.VMID, volid string) string
	// Deleted is called when a user has deleted a volume. It may be nil.
	Deleted func(ctx context.Context, volid string) error
	// Recoverable refuses a change after which HA could not recover a guest.
	Recoverable *recoverable.Checker
}

// Service manages the cluster's storages on this node. It implements api.Storages.
type Service struct {
	Deps

	local      storageLocal
	capacities capacities
	holds      holds

	repositories repositories
}

// New returns a new [Service]. It starts nothing.
func New(d Deps) *Service {
	witness := func() bool { return d.Cache != nil && state.Roster{Cache: d.Cache}.IsWitness(d.Node) }
	return &Service{Deps: d, local: storageLocal{
		node:   d.Node,
		mounts: d.Mounts, seenDir: d.Seen, timeout: d.Profile.Stretch(Timeout), witness: witness, cache: d.Cache,
	}}
}

// Timeout bounds each request to a storage.
func (s *Service) Timeout() time.Duration { return s.local.timeout }

// Timeout bounds each request to a storage.
func (s Set) Timeout() time.Duration {
	if s.local == nil {
		return Timeout
	}
	return s.local.timeout
}

// Set is storage.cfg at one revision, on one node.
type Set struct {
	Node  string
	All   []pveconf.Storage
	local *storageLocal
	// assumed are the volumes that count as present, with their formats; see ForDryRun.
	assumed map[string]storage.Format
}

// storageLocal is this node's long-lived storage state. Drivers are created for each use.
type storageLocal struct {
	node    string
	blocked storage.BlockedCalls
	locks   storage.KeyedMutex
	mounts  string // see Deps.Mounts
	seenDir string // see Deps.Seen
	timeout time.Duration
	witness func() bool       // whether this node is a witness, which only votes; nil means no
	cache   *storecache.Cache // may be nil

	attachments storage.Attachments
	fileSystems sync.Map // the func() bool of hasFileSystem, by type
}

func (l *storageLocal) isWitness() bool { return l != nil && l.witness != nil && l.witness() }

// Uses reports whether a storage is configured for the set's node. A witness uses none.
func (s Set) Uses(x pveconf.Storage) bool { return x.OnNode(s.Node) && !s.local.isWitness() }

func (s *Service) uses(x pveconf.Storage) bool { return Set{Node: s.Node, local: &s.local}.Uses(x) }

// hasFileSystem reports whether this node's kernel can mount a type. It checks each only once, because that may load a
// module.
func (l *storageLocal) hasFileSystem(name string) bool {
	check, _ := l.fileSystems.LoadOrStore(name, sync.OnceValue(func() bool { return sys.KnowsFileSystem(name) }))
	return check.(func() bool)()
}

// Place returns the location that a health probe needs to find a storage on this node: the one from storage.Probed, or
// else the storage's path, which may be "".
func (s *Service) Place(x pveconf.Storage) string {
	if d, err := openStorage(x, s.Node, &s.local); err == nil {
		if p, ok := d.(storage.Probed); ok {
			return p.Place()
		}
	}
	return x.Path
}

// Activate mounts a storage that needs it, such as NFS, and does nothing for others.
func (s *Service) Activate(ctx context.Context, name string) error {
	d, _ := s.Driver(name) // if the storage cannot be opened, its health probe reports that
	if mounted, ok := d.(mount.Mounter); ok {
		return mounted.Activate(ctx)
	}
	return nil
}

// Cached returns storage.cfg from the store cache.
func (s *Service) Cached() (Set, error) {
	r, err := storecache.Decode(s.Cache.Snapshot(), state.StorageCfgKey, pveconf.ParseStorages)
	return Set{Node: s.Node, All: r.Value, local: &s.local}, err
}

// Read reads storage.cfg linearizably, for callers that decide how the guard (the node's self-fencing daemon) must stop
// a guest's writes when the node's lease expires.
func (s *Service) Read(ctx context.Context) (Set, error) {
	all, err := state.ReadEffective(ctx, s.Store, state.StorageCfgKey, pveconf.ParseStorages)
	if err != nil {
		return Set{}, state.WriteError("read storage.cfg", err)
	}
	return Set{Node: s.Node, All: all, local: &s.local}, nil
}

// Driver opens a storage that this node may use.
func (s Set) Driver(name string) (storage.Driver, error) {
	for _, x := range s.All {
		if x.ID == name {
			return openStorage(x, s.Node, s.local)
		}
	}
	return nil, model.Errorf(model.ErrNotFound, "storage '%s' does not exist", name)
}

// NamesOf returns the sorted, distinct names of the disks' storages.
func (s Set) NamesOf(disks []pveconf.Disk) []string {
	names, _ := state.VolumesOf(disks, s.All)
	slices.Sort(names)
	return slices.Compact(names)
}

// LocalReason names a disk that ties a guest to its node, or returns "".
func (s Set) LocalReason(disks []pveconf.Disk) string {
	_, local := state.VolumesOf(disks, s.All)
	return local
}

// Driver opens a storage from the cached configuration, if this node may use it.
func (s *Service) Driver(name string) (storage.Driver, error) {
	set, err := s.Cached()
	if err != nil {
		return nil, err
	}
	return set.Driver(name)
}

// Responding is like Driver, but returns model.ErrUnavailable if the storage does not respond now.
func (s *Service) Responding(ctx context.Context, name string) (storage.Driver, error) {
	drv, err := s.Driver(name)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, s.Timeout())
	defer cancel()
	if _, err := drv.Capacity(ctx); err != nil {
		return nil, model.Errorf(model.ErrUnavailable, "%v", err)
	}
	return drv, nil
}

func openStorage(s pveconf.Storage, node string, local *storageLocal) (storage.Driver, error) {
	return openAdding(s, node, local, false)
}

// checkUsable refuses a storage that a node must not use.
func checkUsable(s pveconf.Storage, node string, local *storageLocal) error {
	switch {
	case s.Unsupported != "":
		return model.Errorf(model.ErrUnavailable, "storage '%s' cannot be used: %s", s.ID, s.Unsupported)
	case s.Disable:
		return model.Errorf(model.ErrUnavailable, "storage '%s' is disabled", s.ID)
	case local.isWitness() && node == local.node:
		return state.WitnessError(node)
	case !s.OnNode(node):
		return model.Errorf(model.ErrUnavailable, "storage '%s' is not available on node %s (restricted to %s)",
			s.ID, node, strings.Join(s.Nodes, ", "))
	}
	return nil
}

// openAdding is openStorage for a storage that may be new.
func openAdding(s pveconf.Storage, node string, local *storageLocal, adding bool) (storage.Driver, error) {
	if err := checkUsable(s, node, local); err != nil {
		return nil, err
	}
	if s.Type == pveconf.TypeKopia {
		return nil, backupsOnlyError(s)
	}
	return drivers.Open(s, drivers.Node{
		Name: node, ContentOf: local.contentOf, Reserved: local.reserved, BlockedCalls: &local.blocked,
		Locks: &local.locks, Attachments: &local.attachments, MountRecords: local.mounts,
		HasFileSystem: local.hasFileSystem, Files: fileOptions(s), CephUser: CephUser(s, node),
		Directory: func() dir.Config { return directoryConfig(s, local, adding) },
	})
}

func openDirectory(s pveconf.Storage, local *storageLocal, adding bool) (*dir.Driver, error) {
	return dir.New(directoryConfig(s, local, adding))
}

func directoryConfig(s pveconf.Storage, local *storageLocal, adding bool) dir.Config {
	return local.withMounts(s, dir.Config{
		Name: s.ID, Path: s.Path, Shared: s.Shared, LateWrites: s.LateWrites, Content: s.Content,
		Mountpoint:   s.Mountpoint,
		BlockedCalls: &local.blocked, Create: local.creation(s, adding), Options: fileOptions(s),
		ContentOf: local.contentOf,
		Reserved:  local.reserved, Fstab: "/etc/fstab",
	})
}

// ListStorages implements api.Storages.
func (s *Service) ListStorages(ctx context.Context) ([]api.StorageInfo, error) {
	set, err := s.Cached()
	if err != nil {
		return nil, err
	}
	file, _ := s.Cache.Snapshot().Get(state.StorageCfgKey)
	digest := pveconf.Digest(file.Value)
	out := make([]api.StorageInfo, len(set.All))
	var wg sync.WaitGroup
	for i, st := range set.All { // concurrently, so that a hung storage delays no other
		wg.Go(func() {
			out[i] = s.Info(ctx, st)
			out[i].Digest = digest
		})
	}
	wg.Wait()
	return out, nil
}

// Info returns a storage's configuration and capacity. It waits at most two seconds.
func (s *Service) Info(ctx context.Context, st pveconf.Storage) api.StorageInfo {
	info := api.StorageInfo{
		Storage: st.ID, Type: st.Type, Path: st.Path, Content: strings.Join(st.Content, ","), Shared: st.Shared,
		LateWrites: st.LateWrites, Keys: keysOf(st), Skipped: !s.uses(st),
	}
	info.Witness = s.local.isWitness()
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	var err error
	info.Capacity, err = s.space(ctx, st)
	if info.Active = err == nil; err != nil {
		info.Reason = err.Error()
	}
	return info
}

func (s *Service) space(ctx context.Context, st pveconf.Storage) (storage.Capacity, error) {
	if st.Type == pveconf.TypeKopia {
		return s.repositoryStatus(ctx, st)
	}
	d, err := openStorage(st, s.Node, &s.local)
	switch {
	case err != nil:
		return storage.Capacity{}, err
	case st.Type == TypeRBD:
		return s.capacities.get(ctx, string(state.SectionText(st.Section)), s.Timeout(), d.Capacity)
	}
	return d.Capacity(ctx)
}

// keysOf returns the options of a storage's section, without secrets.
func keysOf(st pveconf.Storage) map[string]string {
	keys, secret := map[string]string{}, pveconf.StorageTypeOf(st.Type).Secrets
	for _, o := range st.Section.Options {
		if !slices.Contains(secret, o.Key) { // a secret may have been written to storage.cfg by mistake
			keys[o.Key] = o.Value
		}
	}
	return keys
}

// AddStorage implements api.Storages.
func (s *Service) AddStorage(ctx context.Context, name string, params map[string]string) error {
	return s.AddStorageWithin(ctx, name, params, s.Timeout())
}

// AddStorageWithin is AddStorage for a task, which can wait longer for the storage than a request can.
func (s *Service) AddStorageWithin(
	ctx context.Context, name string, params map[string]string, timeout time.Duration,
) error {
	if err := pveconf.ValidateStorageID(name); err != nil {
		return err
	}
	if err := checkContent(params); err != nil {
		return err
	}
	if params["type"] == pveconf.TypeKopia {
		return s.addRepository(ctx, name, params)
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
	if err = cmp.Or(err, pveconf.CheckStorageValues(add.Section, keys)); err != nil {
		return err
	}
	set, err := s.Read(ctx)
	if err != nil {
		return err
	}
	if err := checkDistinct(add, set.All); err != nil { // fail fast, before the slow checks
		return err
	}
	if add, err = withNewDirectory(add); err != nil {
		return err
	}
	if err := s.checkReachable(ctx, nil, add, timeout); err != nil {
		return err
	}
	if err := s.checkOwnDirectory(ctx, add, set.All); err != nil {
		return err
	}
	err = s.edit(ctx, "add storage "+name, func(all []pveconf.Storage) ([]pveconf.Storage, error) {
		return append(all, add), checkDistinct(add, all)
	})
	if err == nil {
		s.recordMount(ctx, add)
	}
	return err
}

// withKeys returns a section with the given keys set to their values. An empty value removes the key, as in Proxmox VE;
// some clients always send nodes, even as "".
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

// checkContent rejects an empty content list, which storage.cfg cannot express. StorageFromSection validates the types.
// It accepts all of Proxmox VE's, and keeps those that Sauh does not use.
func checkContent(params map[string]string) error {
	if content, given := params["content"]; given && len(pveconf.SplitList(content)) == 0 {
		return model.Invalidf("content", "must not be empty; use none for a storage without content")
	}
	return nil
}

// VolumePath implements api.Storages.
func (s *Service) VolumePath(ctx context.Context, volid string) (string, error) {
	name, _ := state.VolumeStorage(volid)
	d, err := s.Driver(name)
	if err != nil {
		return "", err
	}
	if snippets, ok := d.(snippetStore); ok && isSnippet(volid) {
		return snippets.SnippetPath(volid)
	}
	ctx, cancel := context.WithTimeout(ctx, s.Timeout())
	defer cancel()
	return pathOf(ctx, d, volid)
}

// pathOf returns the path of a volume, including an import image or a template, which QEMU must not open.
func pathOf(ctx context.Context, d storage.Driver, volid string) (string, error) {
	if k, ok := d.(storage.FileStore); ok && (storage.IsImport(volid) || storage.IsTemplate(volid)) {
		return k.FileToImport(ctx, volid)
	}
	image, err := d.Attach(ctx, volid)
	return image.Path, err
}

// checkReachable rejects a storage that no node could use, or that this node should use but cannot reach or, for a
// storage.WriteChecker, write to. old is nil for a new storage.
func (s *Service) checkReachable(
	ctx context.Context, old *pveconf.Storage, add pveconf.Storage, timeout time.Duration,
) error {
	if add.Unsupported != "" {
		return model.Invalidf("type", "storage type %q cannot be used: %s", add.Type, add.Unsupported)
	}
	if add.Type == pveconf.TypeKopia {
		return nil // opening a repository needs its password, which is not in storage.cfg
	}
	adding, writing := old == nil || old.Path != add.Path, old == nil || relocates(*old, add)
	if record := s.local.seenFile(add); adding && record != "" {
		_ = os.Remove(record) // a record left by an earlier storage, if there is one
	}
	d, err := openAdding(add, s.Node, &s.local, adding)
	switch {
	case err != nil && s.uses(add):
		return err
	case err != nil:
		return nil // the storage is for other nodes
	}
	if s.Admit != nil && add.OnNode(s.Node) {
		if err := s.Admit(ctx, add); err != nil {
			return err
		}
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	_, err = d.Capacity(ctx)
	if t, ok := d.(storage.WriteChecker); ok && err == nil && writing {
		err = t.CheckWritable(ctx)
	}
	return err
}

// checkDistinct rejects a storage that has the name or the volumes of another.
func checkDistinct(add pveconf.Storage, all []pveconf.Storage) error {
	for _, x := range all {
		if x.ID == add.ID {
			return model.Errorf(model.ErrExists, "create storage failed: storage ID '%s' already defined", add.ID)
		}
		if key, what := sameData(x, add); key != "" {
			return model.Invalidf(key, "storage %s already uses %s; a volume cannot belong to two storages", x.ID, what)
		}
	}
	return nil
}

// sameData returns the option by which two storages overlap, and a description of the overlap; both are "" if they do
// not. Storages on a server overlap even if their nodes differ.
func sameData(x, add pveconf.Storage) (key, what string) {
	overlap := nodesOverlap(x.Nodes, add.Nodes)
	switch {
	case overlap && x.Path != "" && add.Path != "" && path.Clean(x.Path) == path.Clean(add.Path):
		return "path", "directory " + x.Path
	case x.Export != "" && add.Export != "" && path.Clean(x.Export) == path.Clean(add.Export) &&
		strings.EqualFold(x.Server, add.Server):
		return "export", "export " + x.Server + ":" + x.Export
	case sameRepository(x.Repository, add.Repository):
		return "backend", "this repository"
	case overlap && x.Group != "" && x.Group == add.Group && x.ThinPool == add.ThinPool:
		return "vgname", "the volumes of " + strings.TrimSuffix(x.Group+"/"+x.ThinPool, "/")
	case x.Pool != "" && x.Type == add.Type && x.Pool == add.Pool && x.Namespace == add.Namespace &&
		(overlap || x.Shared && x.Monitors == add.Monitors):
		return "pool", "pool " + strings.TrimSuffix(x.Pool+"/"+x.Namespace, "/")
	}
	return "", ""
}

// checkOwnDirectory rejects a storage whose directory another storage uses under a different path on this node, through
// a link or a second mount. It skips unresponsive directories.
func (s *Service) checkOwnDirectory(ctx context.Context, add pveconf.Storage, all []pveconf.Storage) error {
	stat := func(x pveconf.Storage) os.FileInfo {
		if x.Path == "" || !x.OnNode(s.Node) {
			return nil
		}
		ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
		defer cancel()
		info, err := storage.CallOrAbandon(ctx, func() (os.FileInfo, error) { return os.Stat(x.Path) },
			func(cause error) error { return cause })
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
		if x.ID == add.ID || x.Path == add.Path { // checkDistinct handles equal paths
			continue
		}
		if otherDir := stat(x); otherDir != nil && os.SameFile(here, otherDir) {
			return model.Invalidf("path",
				"%s is the same directory as %s, which storage %s already uses; a volume cannot belong to two storages",
				add.Path, x.Path, x.ID)
		}
	}
	return nil
}

// nodesOverlap reports whether two node lists overlap. An empty list means all nodes.
func nodesOverlap(a, b []string) bool {
	return len(a) == 0 || len(b) == 0 || slices.ContainsFunc(a, func(n string) bool { return slices.Contains(b, n) })
}

// RemoveStorage implements api.Storages. It keeps the data. It also removes the storage's ACL entries, which a later
// storage of that name would otherwise inherit.
func (s *Service) RemoveStorage(ctx context.Context, name string) error {
	remove := func(all []pveconf.Storage) ([]pveconf.Storage, error) {
		i := slices.IndexFunc(all, func(x pveconf.Storage) bool { return x.ID == name })
		if i < 0 {
			return nil, model.Errorf(model.ErrNotFound, "storage '%s' does not exist", name)
		}
		return slices.Delete(all, i, i+1), s.checkUnused(ctx, name, nil)
	}
	keys := append([]string{state.StorageCfgKey, state.FenceCfgKey, state.UserCfgKey}, s.holdKeys()...)
	kept := len(keys)
	set, err := s.Read(ctx)
	if err != nil {
		return err
	}
	if st := find(set.All, name); st != nil && st.Type == pveconf.TypeKopia {
		keys = append(keys, secretKeys(name)...)
	}
	err = state.EditKeys(ctx, s.Store, "remove storage "+name, keys, func(old [][]byte) ([][]byte, error) {
		next, err := editedStorages(old[0], remove)
		rest := withoutStorage(old[1], name)
		if err == nil && len(fenceNames(rest)) < len(fenceNames(old[1])) {
			err = s.checkNoFencedNode(name)
		}
		users := old[2]
		if c, _ := access.Parse(users); c.ForgetStorage(name) {
			users = c.Print()
		}
		return slices.Concat([][]byte{next, rest, users}, old[3:kept], make([][]byte, len(keys)-kept)), err
	})
	if err != nil {
		return err
	}
	defer s.dropCaches()
	return state.AwaitCached(ctx, s.Store, s.Cache, state.StorageCfgKey)
}

// checkNoPendingFailover refuses a storage that holds the original disks of a guest that has failed over to its
// replicas, until the failed node has returned and set those disks aside.
func (s *Service) checkNoPendingFailover(name string) error {
	all, err := storecache.List[model.Failover](s.Cache.Snapshot(), model.FailoverPrefix)
	for key, rec := range all {
		for _, volume := range rec.Value.Volumes {
			if st, _ := state.VolumeStorage(volume); st == name && !rec.Value.Settled {
				id, node, _ := model.ParseFailoverKey(model.FailoverPrefix + key)
				return model.Errorf(model.ErrBusy, "storage '%[1]s' holds %[2]s, which node %[3]s has not set aside "+
					"since the failover of guest %[4]s; power that node on, "+
					"or remove it with `sauh cluster remove %[3]s`", name, volume, node, id)
			}
		}
	}
	return err
}

func (s *Service) edit(ctx context.Context, what string, f func([]pveconf.Storage) ([]pveconf.Storage, error)) error {
	err := state.EditFile(ctx, s.Store, what, state.StorageCfgKey, func(old []byte) ([]byte, error) {
		return editedStorages(old, f)
	})
	if err != nil {
		return err
	}
	return state.AwaitCached(ctx, s.Store, s.Cache, state.StorageCfgKey)
}

// editedStorages applies f to storage.cfg. The result is never nil, so an empty file is not deleted.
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

// Lookup is storage.Driver.Lookup on the volume's storage, within the set's timeout.
func (s Set) Lookup(ctx context.Context, volid string) (storage.Format, error) {
	if format, ok := s.assumed[volid]; ok {
		return format, nil
	}
	return s.onVolume(ctx, volid, storage.Driver.Lookup)
}

// Attach is storage.Driver.Attach on the volume's storage, within the set's timeout.
func (s Set) Attach(ctx context.Context, volid string) (storage.Attachment, error) {
	if format, ok := s.assumed[volid]; ok {
		return storage.Attachment{Kind: storage.KindDevice, Path: os.DevNull, Format: format}, nil
	}
	return s.onVolume(ctx, volid, storage.Driver.Attach)
}

func (s Set) onVolume[T any](
	ctx context.Context, volid string, call func(storage.Driver, context.Context, string) (T, error),
) (none T, err error) {
	name, ok := state.VolumeStorage(volid)
	if !ok {
		return none, model.Invalidf("volume", "%q is not a valid volume ID", volid)
	}
	d, err := s.Driver(name)
	if err != nil {
		return none, err
	}
	ctx, cancel := context.WithTimeout(ctx, s.Timeout())
	defer cancel()
	return call(d, ctx, volid)
}

// Shared reports whether a storage exists and is shared between the nodes.
func (s *Service) Shared(name string) bool {
	set, err := s.Cached()
	return err == nil && slices.ContainsFunc(set.All, func(x pveconf.Storage) bool { return x.ID == name && x.Shared })
}

// On returns the same storages as another node sees them.
func (s Set) On(node string) Set { return Set{Node: node, All: s.All, local: s.local} }

// BlockedCalls tracks the operations of this node that hang on a storage.
func (s *Service) BlockedCalls() *storage.BlockedCalls { return &s.local.blocked }
