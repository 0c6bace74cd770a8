package pveconf

import (
	"fmt"
	"path"
	"regexp"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
)

// Storage is one section of storage.cfg.
type Storage struct {
	ID   string
	Type string // see StorageTypeOf
	// Path is the directory, or where the storage is mounted.
	Path string
	// Server and Export are where an NFS storage comes from, Options how it is mounted.
	Server, Export, Options string
	// Client selects the NFS client: "kernel" (all nodes mount the export), "qemu" (none does), or "" (each node
	// decides).
	Client string
	// Pool is the ZFS or Ceph pool, and Namespace a namespace in the Ceph pool.
	Pool, Namespace string
	// Blocksize and Sparse apply to new ZFS volumes.
	Blocksize string
	Sparse    bool
	// Group is the LVM volume group, and ThinPool a thin pool in it. SafeRemove overwrites deleted volumes.
	Group, ThinPool string
	SafeRemove      bool
	// Monitors and User configure Ceph access. The defaults are the monitors in /etc/ceph/ceph.conf, and admin.
	Monitors, User string
	// Shared declares that every node sees the same volumes.
	Shared bool
	// Content lists the allowed content types, such as images and iso.
	Content []string
	// Nodes are those that have the storage; empty means all.
	Nodes []string
	// Disable turns the storage off on all nodes.
	Disable bool
	// LateWrites means that writes queued in a node's kernel may reach the storage after its guests were killed, so a
	// node whose HA lease expires must stop them. It is the default for shared storage; late-writes no turns it off.
	LateWrites bool
	// Mountpoint must have a file system mounted on it before the storage is used; "" for no check.
	Mountpoint string
	// Files are the options of a directory or NFS storage for its files.
	Files FileOptions
	// Repository is set for TypeKopia.
	Repository Repository
	// Unsupported is the reason why Sauh cannot use the storage, or "". Such a section is kept unchanged.
	Unsupported string
	// Section is the source section. It preserves order, comments and unknown keys.
	Section Section
}

var (
	storageID = regexp.MustCompile(`^[A-Za-z][A-Za-z0-9_.-]*[A-Za-z0-9]$`)
	nodeWord  = regexp.MustCompile(`^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$`)
)

// ValidateStorageID reports whether id can name a storage.
func ValidateStorageID(id string) error {
	if !storageID.MatchString(id) {
		return model.Invalidf("storage",
			"invalid storage name %q; use at least two letters, digits, '-', '_' or '.', starting with a letter "+
				"and ending with a letter or digit", id)
	}
	return nil
}

// storageContents are the kinds of content that Proxmox VE knows.
func storageContents() []string {
	return []string{"images", "rootdir", "vztmpl", "iso", "backup", "snippets", "import", "none"}
}

// ParseStorages parses storage.cfg. Storages of an unsupported type are returned with Unsupported set. Any other
// problem is a *model.InvalidError with the line number.
func ParseStorages(text []byte) ([]Storage, error) {
	f, err := ParseSections(text)
	if err != nil {
		return nil, err
	}
	lines := make(map[string]int)
	var out []Storage
	for _, s := range f.Sections {
		if n, dup := lines[s.ID]; dup {
			return nil, invalidLine(s.Line, "storage", "%s is already defined in line %d; rename one of the two",
				s.ID, n)
		}
		lines[s.ID] = s.Line
		st, err := StorageFromSection(s)
		if err != nil {
			return nil, err
		}
		out = append(out, st)
	}
	return out, nil
}

// StorageFromSection reads one section of storage.cfg; errors as ParseStorages.
func StorageFromSection(s Section) (Storage, error) {
	st := Storage{ID: s.ID, Type: s.Type, Section: s}
	if err := ValidateStorageID(s.ID); err != nil {
		return Storage{}, invalidLine(s.Line, "storage", "%s", strings.TrimPrefix(err.Error(), "storage: "))
	}
	kind := StorageTypeOf(s.Type)
	if kind.Name == "" {
		st.Unsupported = fmt.Sprintf("storage type %q is not supported by this version; use one of %s",
			s.Type, strings.Join(StorageTypeNames(), ", "))
		return st, nil
	}
	st.Shared = kind.Shared
	if err := kind.read(&st); err != nil {
		return st, err
	}
	return st, st.readCommon(kind.content)
}

// readDir reads the options specific to a directory.
func (st *Storage) readDir() error {
	s := st.Section
	st.Files = readFileOptions(s)
	st.Path, _ = s.Get("path")
	if !path.IsAbs(st.Path) {
		return s.invalid("path", "storage %s requires an absolute path, such as /mnt/nas", st.ID)
	}
	if !slices.Contains(strings.Split(st.Path, "/"), "..") { // cleaning ".." is wrong after a symbolic link
		st.Path = path.Clean(st.Path)
	}
	var err error
	if st.Shared, err = s.boolean("shared", false); err != nil {
		return err
	}
	st.Mountpoint, err = mountpoint(s, st.Path)
	return err
}

// readNFS reads the options of an NFS storage. The default mount point is Proxmox VE's.
func (st *Storage) readNFS() error {
	s := st.Section
	st.Files = readFileOptions(s)
	st.Server, _ = s.Get("server")
	st.Export, _ = s.Get("export")
	st.Options, _ = s.Get("options")
	if st.Server == "" || strings.ContainsAny(st.Server, " /") {
		return s.invalid("server", "storage %s requires the host name or address of its server", st.ID)
	}
	if !path.IsAbs(st.Export) {
		return s.invalid("export", "storage %s requires the path that its server exports, such as /srv/vms", st.ID)
	}
	var ok bool
	if st.Client, ok = s.Get("client"); ok && st.Client != "kernel" && st.Client != "qemu" {
		return s.invalid("client",
			"invalid value %q; use kernel to mount storage %s on the nodes, or qemu for QEMU's built-in NFS "+
				"client", st.Client, st.ID)
	}
	if st.Path, ok = s.Get("path"); !ok {
		st.Path = "/mnt/pve/" + st.ID
	}
	if !path.IsAbs(st.Path) {
		return s.invalid("path", "%q is not an absolute path; specify the mount point of storage %s on the nodes",
			st.Path, st.ID)
	}
	return nil
}

func (st *Storage) readZFS() error {
	s := st.Section
	if st.Pool, _ = s.Get("pool"); st.Pool == "" {
		return s.invalid("pool", "storage %s requires the name of a ZFS pool or dataset, such as tank/vms", st.ID)
	}
	st.Blocksize, _ = s.Get("blocksize")
	var err error
	st.Sparse, err = s.boolean("sparse", false)
	return err
}

// readLVM reads the options of an LVM storage. Shared LVM is unsupported, because concurrent changes from two nodes
// destroy a volume group.
func (st *Storage) readLVM() error {
	s := st.Section
	if err := st.readGroup(); err != nil {
		return err
	}
	shared, err := s.boolean("shared", false)
	if err != nil {
		return err
	}
	if shared {
		st.Unsupported = "shared LVM is not supported: concurrent changes from two nodes corrupt a volume " +
			"group, and this version has no lock to prevent them; " +
			"use a separate volume group on each node, or use Ceph or NFS"
	}
	st.SafeRemove, err = s.boolean("saferemove", false)
	return err
}

func (st *Storage) readLVMThin() error {
	if st.ThinPool, _ = st.Section.Get("thinpool"); st.ThinPool == "" {
		return st.Section.invalid("thinpool", "storage %s requires the name of a thin pool, such as data", st.ID)
	}
	return st.readGroup()
}

func (st *Storage) readGroup() error {
	if st.Group, _ = st.Section.Get("vgname"); st.Group == "" {
		return st.Section.invalid("vgname", "storage %s requires the name of a volume group, as listed by `vgs`", st.ID)
	}
	return nil
}

// readRBD reads the options of a Ceph storage. The default pool is rbd.
func (st *Storage) readRBD() error {
	var ok bool
	if st.Pool, ok = st.Section.Get("pool"); !ok {
		st.Pool = "rbd"
	}
	st.Namespace, _ = st.Section.Get("namespace")
	st.Monitors, _ = st.Section.Get("monhost")
	st.User, _ = st.Section.Get("username")
	return nil
}

// readCommon reads the options of all types. st.Shared must already be set.
func (st *Storage) readCommon(holds []string) error {
	s := st.Section
	var err error
	if st.Disable, err = s.boolean("disable", false); err != nil {
		return err
	}
	if st.LateWrites, err = lateWrites(s, st.sharesDisks()); err != nil {
		return err
	}
	if st.Content, err = content(s, holds); err != nil {
		return err
	}
	st.Nodes = s.list("nodes")
	for _, n := range st.Nodes {
		if !nodeWord.MatchString(n) {
			return s.invalid("nodes", "invalid node name %q; separate names with commas", n)
		}
	}
	return nil
}

func (st Storage) sharesDisks() bool { return st.Shared && st.Type != TypeKopia }

// CanHoldBackups reports whether the storage's type supports the content type backup.
func (st Storage) CanHoldBackups() bool { return StorageTypeOf(st.Type).Backups }

// lateWrites reads Sauh's own key late-writes. It is off by default for local storage, whose files no other node opens.
func lateWrites(s Section, shared bool) (bool, error) {
	switch v, ok := s.Get("late-writes"); {
	case !ok:
		return shared, nil
	case v == "yes":
		return true, nil
	case v == "no":
		return false, nil
	default:
		return false, s.invalid("late-writes",
			"invalid value %q; use yes, or no if a node's writes can never reach the storage after its guests "+
				"have been killed", v)
	}
}

// mountpoint reads is_mountpoint: a boolean, or the path of the mount point itself.
func mountpoint(s Section, dir string) (string, error) {
	v, ok := s.Get("is_mountpoint")
	if ok && path.IsAbs(v) {
		return path.Clean(v), nil
	}
	yes, err := s.boolean("is_mountpoint", false)
	if err != nil {
		return "", s.invalid("is_mountpoint", "invalid value %q; use yes, no or the path of the mount point", v)
	}
	if !yes {
		return "", nil
	}
	return dir, nil
}

// content reads the allowed content types.
func content(s Section, absent []string) ([]string, error) {
	if _, ok := s.Get("content"); !ok {
		return absent, nil
	}
	kinds := s.list("content")
	for i, k := range kinds {
		if kinds[i] = strings.ToLower(k); !slices.Contains(storageContents(), kinds[i]) {
			return nil, s.invalid("content", "invalid content type %q; use %s",
				k, strings.Join(storageContents(), ", "))
		}
	}
	return kinds, nil
}

// OnNode reports whether the storage is configured for node and not disabled.
func (st Storage) OnNode(node string) bool {
	return !st.Disable && st.Unsupported == "" && (len(st.Nodes) == 0 || slices.Contains(st.Nodes, node))
}

// PrintStorages prints storage.cfg from the storages' fields, keeping the lines of unchanged fields and the sections of
// unsupported types. Comments after the last section are dropped; edit the SectionFile to keep them.
func PrintStorages(storages []Storage) ([]byte, error) {
	var f SectionFile
	for _, st := range storages {
		s, err := st.section()
		if err != nil {
			return nil, err
		}
		f.Sections = append(f.Sections, s)
	}
	return f.Print()
}

// section writes the fields that differ from those in st.Section back into it, and validates the result.
func (st Storage) section() (Section, error) {
	s := st.Section
	s.Type, s.ID = st.Type, st.ID
	kind := StorageTypeOf(st.Type)
	if kind.Name == "" {
		return s, nil
	}
	var old Storage
	if read, err := StorageFromSection(s); err == nil {
		old = read
	}
	set := func(key string, same bool, value, absent string) {
		switch _, has := s.Get(key); {
		case same && (has || value == absent):
		case value == absent:
			s = s.Without(key)
		default:
			s = s.With(key, value)
		}
	}
	if st.Type == "dir" {
		set("path", st.Path == old.Path, st.Path, "")
	}
	set("content", slices.Equal(st.Content, old.Content), strings.Join(st.Content, ","),
		strings.Join(kind.content, ","))
	set("nodes", slices.Equal(st.Nodes, old.Nodes), strings.Join(st.Nodes, ","), "")
	if st.Type == "dir" {
		set("shared", st.Shared == old.Shared, digit(st.Shared), "0")
	}
	set("disable", st.Disable == old.Disable, digit(st.Disable), "0")
	set("late-writes", st.LateWrites == old.LateWrites && st.Shared == old.Shared, yesNo(st.LateWrites),
		yesNo(st.sharesDisks()))
	if st.Type == "dir" {
		set("is_mountpoint", st.Mountpoint == old.Mountpoint, st.Mountpoint, "")
	}
	_, err := StorageFromSection(s)
	return s, err
}

func digit(b bool) string {
	if b {
		return "1"
	}
	return "0"
}

func yesNo(b bool) string {
	if b {
		return "yes"
	}
	return "no"
}
