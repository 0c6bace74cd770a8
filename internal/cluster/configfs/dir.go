package configfs

import (
	"context"
	"os"
	"path"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"

	"sauh.dev/sauh/internal/core/model"
)

// dir is a configuration directory. The embedded node serves the local files in it: temporary files, which are kept on
// this node's disk instead of in the store. See isLocal.
type dir struct {
	fs.LoopbackNode
	t *tree
}

var (
	_ fs.NodeLookuper       = (*dir)(nil)
	_ fs.NodeOpendirHandler = (*dir)(nil)
	_ fs.NodeCreater        = (*dir)(nil)
	_ fs.NodeRenamer        = (*dir)(nil)
)

const (
	// fixedEntryTTL is how long the kernel caches the names that always exist. They disappear only when a node leaves.
	fixedEntryTTL = time.Second
	// fileEntryTTL is how long the kernel caches file names, but never their content. A file that has disappeared in
	// the meantime returns ESTALE, and the kernel then repeats the lookup.
	fileEntryTTL = time.Second
)

func (d *dir) childPath(name string) string { return path.Join(d.Path(nil), name) }

// Lookup implements fs.NodeLookuper.
func (d *dir) Lookup(ctx context.Context, name string, out *fuse.EntryOut) (*fs.Inode, syscall.Errno) {
	p := d.childPath(name)
	if isLocal(p) {
		return d.LoopbackNode.Lookup(ctx, name, out)
	}
	if to, ok := d.t.links()[p]; ok {
		out.Mode, out.Size = fuse.S_IFLNK|0o777, uint64(len(to))
		out.SetEntryTimeout(fixedEntryTTL)
		return d.NewInode(ctx, &fs.MemSymlink{Data: []byte(to)}, stableAttr(p, fuse.S_IFLNK)), 0
	}
	if data, _, ok := d.t.content(p); ok {
		d.t.fillAttr(p, false, len(data), &out.Attr)
		out.SetEntryTimeout(fileEntryTTL)
		return d.NewInode(ctx, &file{t: d.t, path: p}, d.t.fileStableAttr(p)), 0
	}
	if !d.t.isDir(p) {
		return nil, syscall.ENOENT
	}
	if isFixedDir(d.t.Snapshot(), p) {
		out.SetEntryTimeout(fixedEntryTTL)
	}
	return d.child(ctx, p, out), 0
}

func (d *dir) child(ctx context.Context, p string, out *fuse.EntryOut) *fs.Inode {
	d.t.fillAttr(p, true, 0, &out.Attr)
	return d.NewInode(ctx, &dir{fs.LoopbackNode{RootData: d.RootData}, d.t}, stableAttr(p, fuse.S_IFDIR))
}

// Getattr implements fs.NodeGetattrer.
func (d *dir) Getattr(_ context.Context, _ fs.FileHandle, out *fuse.AttrOut) syscall.Errno {
	d.t.fillAttr(d.Path(nil), true, 0, &out.Attr)
	return 0
}

// Setattr implements fs.NodeSetattrer. It changes nothing, because a directory's path determines its permissions.
func (d *dir) Setattr(ctx context.Context, f fs.FileHandle, _ *fuse.SetAttrIn, out *fuse.AttrOut) syscall.Errno {
	return d.Getattr(ctx, f, out)
}

// Setxattr implements fs.NodeSetxattrer. Extended attributes are not supported.
func (d *dir) Setxattr(context.Context, string, []byte, uint32) syscall.Errno { return syscall.ENOSYS }

// Removexattr implements fs.NodeRemovexattrer.
func (d *dir) Removexattr(context.Context, string) syscall.Errno { return syscall.ENOSYS }

// Statfs implements fs.NodeStatfser. A file system without blocks is not listed by df.
func (d *dir) Statfs(_ context.Context, out *fuse.StatfsOut) syscall.Errno {
	out.Bsize, out.NameLen = 4096, 255
	return 0
}

// OpendirHandle implements fs.NodeOpendirHandler.
func (d *dir) OpendirHandle(context.Context, uint32) (fs.FileHandle, uint32, syscall.Errno) {
	here := d.Path(nil)
	all := []fuse.DirEntry{{Name: ".", Mode: fuse.S_IFDIR}, {Name: "..", Mode: fuse.S_IFDIR}}
	for name, mode := range d.t.names(here) {
		all = append(all, fuse.DirEntry{Name: name, Mode: mode, Ino: stableAttr(path.Join(here, name), mode).Ino})
	}
	slices.SortFunc(all, func(a, b fuse.DirEntry) int { return strings.Compare(a.Name, b.Name) })
	return &openDir{all: all}, 0, 0
}

// names lists a directory, with the type of each entry.
func (t *tree) names(here string) map[string]uint32 {
	kinds := map[string]uint32{}
	entries, _ := os.ReadDir(t.localPath(here)) // most directories have no local files
	for _, e := range entries {
		kinds[e.Name()] = map[os.FileMode]uint32{
			os.ModeDir: fuse.S_IFDIR, os.ModeSymlink: fuse.S_IFLNK, 0: fuse.S_IFREG,
		}[e.Type()]
	}
	if here == "" {
		for _, name := range generatedFiles() {
			kinds[name] = fuse.S_IFREG
		}
		for name := range t.links() {
			kinds[name] = fuse.S_IFLNK
		}
	}
	s := t.Snapshot()
	for _, name := range []string{"firewall", "ha", "nodes", "priv", "fence", "realm", "qemu-server", "lxc"} {
		if p := path.Join(here, name); t.links()[p] == "" && isFixedDir(s, p) {
			kinds[name] = fuse.S_IFDIR
		}
	}
	if here == "nodes" {
		for kv := range s.All(model.NodePrefix) {
			kinds[strings.TrimPrefix(kv.Key, model.NodePrefix)] = fuse.S_IFDIR
		}
	}
	prefix := model.ConfigPrefix + here + "/"
	if here == "" {
		prefix = model.ConfigPrefix
	}
	for kv := range s.All(prefix) {
		if t.isDeleting(kv) {
			continue
		}
		name, _, below := strings.Cut(kv.Key[len(prefix):], "/")
		if kinds[name] = fuse.S_IFREG; below {
			kinds[name] = fuse.S_IFDIR
		}
	}
	return kinds
}

// openDir is a directory listing as of the time it was opened.
type openDir struct {
	all  []fuse.DirEntry
	next int
}

var _ fs.FileSeekdirer = (*openDir)(nil)

// Readdirent implements fs.FileReaddirenter.
func (o *openDir) Readdirent(context.Context) (*fuse.DirEntry, syscall.Errno) {
	if o.next >= len(o.all) {
		return nil, 0
	}
	e := o.all[o.next]
	o.next++
	e.Off = uint64(o.next)
	return &e, 0
}

// Seekdir implements fs.FileSeekdirer.
func (o *openDir) Seekdir(_ context.Context, off uint64) syscall.Errno {
	o.next = int(off)
	return 0
}

// ensureLocal creates the directory that holds this one's local files.
func (d *dir) ensureLocal() syscall.Errno {
	return fs.ToErrno(os.MkdirAll(d.t.localPath(d.Path(nil)), 0o700))
}

// Create implements fs.NodeCreater.
func (d *dir) Create(
	ctx context.Context, name string, flags, mode uint32, out *fuse.EntryOut,
) (*fs.Inode, fs.FileHandle, uint32, syscall.Errno) {
	p := d.childPath(name)
	switch {
	case isNumber(name):
		return nil, nil, 0, syscall.EPERM
	case isLocal(p):
		if errno := d.ensureLocal(); errno != 0 {
			return nil, nil, 0, errno
		}
		return d.LoopbackNode.Create(ctx, name, flags, mode, out)
	}
	if errno := d.t.checkWritable(p); errno != 0 {
		return nil, nil, 0, errno
	}
	f := &file{t: d.t, path: p}
	ifRevision := d.t.cancelDelete(p)
	h := &handle{
		f: f, baseRevision: ifRevision, forWriting: true, truncated: true,
		replaces: ifRevision != 0 || flags&syscall.O_EXCL == 0,
		appends:  flags&syscall.O_APPEND != 0,
	}
	d.t.mu.Lock()
	d.t.drafts[p] = h
	d.t.mu.Unlock()
	d.t.fillAttr(p, false, 0, &out.Attr)
	return d.NewInode(ctx, f, d.t.fileStableAttr(p)), h, fuse.FOPEN_DIRECT_IO, 0
}

// Mkdir implements fs.NodeMkdirer. The store has no directories, so a new one is local until it contains a file.
func (d *dir) Mkdir(ctx context.Context, name string, mode uint32, out *fuse.EntryOut) (*fs.Inode, syscall.Errno) {
	if errno := d.ensureLocal(); errno != 0 {
		return nil, errno
	}
	p := d.childPath(name)
	if isLocal(p) {
		return d.LoopbackNode.Mkdir(ctx, name, mode, out)
	}
	if err := os.Mkdir(d.t.localPath(p), 0o700); err != nil {
		return nil, fs.ToErrno(err)
	}
	return d.child(ctx, p, out), 0
}

// Rmdir implements fs.NodeRmdirer.
func (d *dir) Rmdir(_ context.Context, name string) syscall.Errno {
	p := d.childPath(name)
	s := d.t.Snapshot()
	switch {
	case isLocal(p):
	case isFixedDir(s, p):
		return syscall.EPERM
	case d.t.hasKeysBelow(s, p):
		return syscall.ENOTEMPTY
	}
	return fs.ToErrno(syscall.Rmdir(d.t.localPath(p)))
}

// requireLocal refuses links and devices, which the store cannot hold, unless their name is local.
func (d *dir) requireLocal(name string) syscall.Errno {
	if !isLocal(d.childPath(name)) {
		return syscall.EPERM
	}
	return d.ensureLocal()
}

// Symlink implements fs.NodeSymlinker.
func (d *dir) Symlink(ctx context.Context, target, name string, out *fuse.EntryOut) (*fs.Inode, syscall.Errno) {
	if errno := d.requireLocal(name); errno != 0 {
		return nil, errno
	}
	return d.LoopbackNode.Symlink(ctx, target, name, out)
}

// Link implements fs.NodeLinker.
func (d *dir) Link(
	ctx context.Context, target fs.InodeEmbedder, name string, out *fuse.EntryOut,
) (*fs.Inode, syscall.Errno) {
	if _, ok := target.(*local); !ok {
		return nil, syscall.EPERM
	}
	if errno := d.requireLocal(name); errno != 0 {
		return nil, errno
	}
	return d.LoopbackNode.Link(ctx, target, name, out)
}

// Mknod implements fs.NodeMknoder.
func (d *dir) Mknod(ctx context.Context, name string, mode, dev uint32, out *fuse.EntryOut) (*fs.Inode, syscall.Errno) {
	if errno := d.requireLocal(name); errno != 0 {
		return nil, errno
	}
	return d.LoopbackNode.Mknod(ctx, name, mode, dev, out)
}

// Rename implements fs.NodeRenamer.
func (d *dir) Rename(
	ctx context.Context, name string, to fs.InodeEmbedder, newName string, flags uint32,
) syscall.Errno {
	errno := d.t.rename(ctx, d.childPath(name), path.Join(to.EmbeddedInode().Path(nil), newName), flags)
	if child := d.GetChild(name); errno == 0 && child != nil {
		if f, ours := child.Operations().(*file); ours {
			d.t.markRenamed(f)
		}
	}
	return errno
}

// local is a file or directory that exists only on this node, like everything below it.
type local struct {
	fs.LoopbackNode
	t *tree
}

// WrapChild implements fs.NodeWrapChilder. Whatever the embedded node finds is local.
func (d *dir) WrapChild(_ context.Context, child fs.InodeEmbedder) fs.InodeEmbedder {
	return d.t.localNode(child)
}

// WrapChild implements fs.NodeWrapChilder.
func (l *local) WrapChild(_ context.Context, child fs.InodeEmbedder) fs.InodeEmbedder {
	return l.t.localNode(child)
}

// localNode wraps a plain loopback node as a local one, and returns other nodes unchanged.
func (t *tree) localNode(node fs.InodeEmbedder) fs.InodeEmbedder {
	if plain, ok := node.(*fs.LoopbackNode); ok {
		return &local{fs.LoopbackNode{RootData: plain.RootData}, t}
	}
	return node
}

// Rename implements fs.NodeRenamer.
func (l *local) Rename(
	ctx context.Context, name string, to fs.InodeEmbedder, newName string, flags uint32,
) syscall.Errno {
	return l.t.rename(ctx, path.Join(l.Path(nil), name), path.Join(to.EmbeddedInode().Path(nil), newName), flags)
}

// Link implements fs.NodeLinker.
func (l *local) Link(
	ctx context.Context, target fs.InodeEmbedder, name string, out *fuse.EntryOut,
) (*fs.Inode, syscall.Errno) {
	if _, ok := target.(*local); !ok {
		return nil, syscall.EPERM
	}
	return l.LoopbackNode.Link(ctx, target, name, out)
}
