// Package nfs3 is a client of NFS 3 for what is done beside the data of images: it lists, links, deletes and measures files on a server, and reads and writes small ones,
// without the kernel and without a mount.
//
// It keeps no cache, takes no lock and repeats no call but those that the server puts off. Every call ends with its context; after one that did, the FS is of no
// more use. It follows no symbolic link. The numbers are those of RFC 1813, RFC 5531 (the calls) and RFC 1833 (their ports). Start reading with [Dial].
package nfs3

import (
	"bytes"
	"context"
	"errors"
	"io/fs"
	"net"
	"path"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"
)

// The programs, and those of their procedures that are called.
const (
	programPorts = 100000
	programNFS   = 100003
	programMount = 100005

	portsGet = 3
	mountMNT = 1

	procSetAttr     = 2
	procLookup      = 3
	procRead        = 6
	procWrite       = 7
	procCreate      = 8
	procMkdir       = 9
	procRemove      = 12
	procRmdir       = 13
	procRename      = 14
	procLink        = 15
	procReadDirPlus = 17
	procFSStat      = 18
	procFSInfo      = 19
)

const (
	portOfPorts = 111
	protocolTCP = 6
	// maxData is how much is read or written by one call at most, in bytes, if the server takes that much.
	maxData = 1 << 20
	// maxNames is how many names a server may list over one connection. All are in memory, and a broken server may find no end.
	maxNames = 1 << 18
	// maxName is the longest name that Linux knows, in bytes.
	maxName = 255
	// maxHandle is NFS3_FHSIZE, in bytes.
	maxHandle = 64
)

var (
	errEndless = errors.New("the server lists too many files: check the server, or move some files to another export")
	errChanged = errors.New("the directory keeps changing while it is being listed")
)

// FS is an export of a server. It is safe for concurrent use, and makes one call at a time.
type FS struct {
	conn        *conn
	root        handle
	read, write uint32 // bytes that a call takes at most
	listed      atomic.Int64
}

// handle is what a server calls a file.
type handle []byte

// Info describes a file.
type Info struct {
	Name     string
	Mode     fs.FileMode // type and permissions
	Size     int64       // bytes
	Used     int64       // bytes that it takes on the server
	ID       uint64      // the same for two names of one file
	Modified time.Time   // by the server's clock
}

// Dial asks the server for an export, or a directory in one, as this node's root. Its calls go by ports that every program may use, as those of guests' QEMUs do.
func Dial(ctx context.Context, server, export string) (*FS, error) {
	ports, err := portsOf(ctx, server, programMount, programNFS)
	if err != nil {
		return nil, err
	}
	at, err := mount(ctx, server, ports[0], export)
	if err != nil {
		return nil, err
	}
	c, err := dial(ctx, server, ports[1])
	if err != nil {
		return nil, err
	}
	return c.open(ctx, at, export)
}

// open asks for the server's transfer sizes. It closes c if it fails.
func (c *conn) open(ctx context.Context, at handle, export string) (*FS, error) {
	f := &FS{conn: c, root: at}
	r, err := f.call(ctx, procFSInfo, xdr(nil).opaque(at))
	if err != nil {
		c.Close()
		return nil, pathError("stat", export, err)
	}
	r.attributes()
	f.read = min(r.uint32(), maxData)
	r.skip(8) // what it prefers, and in which units
	f.write = min(r.uint32(), maxData)
	if r.bad || f.read == 0 || f.write == 0 {
		c.Close()
		return nil, errReply
	}
	return f, nil
}

// Close ends the connection, after the last call.
func (f *FS) Close() { f.conn.Close() }

func mount(ctx context.Context, server string, port uint32, export string) (handle, error) {
	c, err := dial(ctx, server, port)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	return c.mount(ctx, export)
}

func (c *conn) mount(ctx context.Context, export string) (handle, error) {
	r, err := c.call(ctx, programMount, 3, mountMNT, xdr(nil).opaque([]byte(export)))
	if err != nil {
		return nil, err
	}
	if status := r.uint32(); status != 0 {
		return nil, pathError("mount", export, errorOf(status))
	}
	if h := r.handle(); !r.bad {
		return h, nil
	}
	return nil, errReply
}

// portsOf asks the server's rpcbind where programs listen.
func portsOf(ctx context.Context, server string, programs ...uint32) ([]uint32, error) {
	c, err := dial(ctx, server, portOfPorts)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	return c.ports(ctx, programs...)
}

func (c *conn) ports(ctx context.Context, programs ...uint32) ([]uint32, error) {
	var ports []uint32
	for _, program := range programs {
		r, err := c.call(ctx, programPorts, 2, portsGet, xdr(nil).uint32(program, 3, protocolTCP, 0))
		if err != nil {
			return nil, err
		}
		port := r.uint32()
		if r.bad || port == 0 || port > 65535 {
			return nil, ErrNoService
		}
		ports = append(ports, port)
	}
	return ports, nil
}

// ErrNoService is that of a server which is there, and does not offer NFS 3 over TCP, or not its mount service.
var ErrNoService = errors.New("the server does not offer NFSv3")

func dial(ctx context.Context, server string, port uint32) (*conn, error) {
	c, err := new(net.Dialer).DialContext(ctx, "tcp", net.JoinHostPort(server, strconv.Itoa(int(port))))
	if err != nil {
		return nil, err
	}
	return &conn{Conn: c}, nil
}

// postponed is how long to wait before a call is repeated that the server has put off.
const postponed = 100 * time.Millisecond

// call calls a procedure of NFS and reads how it ended.
func (f *FS) call(ctx context.Context, procedure uint32, args xdr) (*reply, error) {
	for {
		r, err := f.conn.call(ctx, programNFS, 3, procedure, args)
		if err != nil {
			return nil, err
		}
		status := r.uint32()
		switch {
		case r.bad:
			return nil, errReply
		case status == 0:
			return r, nil
		case status == statusStale && !bytes.HasPrefix(args, xdr(nil).opaque(f.root)):
			return nil, syscall.ENOENT // somebody removed it since it was found
		case status != statusLater:
			return nil, errorOf(status)
		}
		select {
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-time.After(postponed):
		}
	}
}

func pathError(op, name string, err error) error {
	if err == nil {
		return nil
	}
	return &fs.PathError{Op: op, Path: name, Err: err}
}

// find walks down from the root. name has no ".." in it.
func (f *FS) find(ctx context.Context, name string) (h handle, info Info, err error) {
	h = f.root
	for part := range strings.SplitSeq(strings.Trim(name, "/"), "/") {
		if part == "" || part == "." {
			continue
		}
		if part == ".." {
			return nil, info, syscall.EINVAL
		}
		r, err := f.call(ctx, procLookup, xdr(nil).opaque(h).opaque([]byte(part)))
		if err != nil {
			return nil, info, err
		}
		h = r.handle()
		var known bool
		if info, known = r.attributes(); r.bad || !known {
			return nil, info, errReply
		}
		info.Name = part
	}
	return h, info, nil
}

// Stat describes what is at a path below the export. fs.ErrNotExist.
func (f *FS) Stat(ctx context.Context, name string) (Info, error) {
	_, info, err := f.find(ctx, name)
	return info, pathError("stat", name, err)
}

// Handle returns the server's handle of a file, which a later file of the same name or inode number does not have.
func (f *FS) Handle(ctx context.Context, name string) ([]byte, error) {
	h, _, err := f.find(ctx, name)
	return h, pathError("lookup", name, err)
}

// parent is the call's beginning for something in a directory: the directory, and the name there.
func (f *FS) parent(ctx context.Context, name string) (xdr, error) {
	dir, _, err := f.find(ctx, path.Dir(name))
	return xdr(nil).opaque(dir).opaque([]byte(path.Base(name))), err
}

// inParent calls a procedure for something in a directory.
func (f *FS) inParent(ctx context.Context, op string, procedure uint32, name string, more ...uint32) error {
	args, err := f.parent(ctx, name)
	if err == nil {
		_, err = f.call(ctx, procedure, args.uint32(more...))
	}
	return pathError(op, name, err)
}

// withMode are attributes to set: permissions alone.
func withMode(mode fs.FileMode) []uint32 { return []uint32{1, uint32(mode.Perm()), 0, 0, 0, 0, 0} }

// Mkdir makes a directory. fs.ErrExist.
func (f *FS) Mkdir(ctx context.Context, name string, mode fs.FileMode) error {
	return f.inParent(ctx, "mkdir", procMkdir, name, withMode(mode)...)
}

// guarded: what is there already is not taken.
const guarded = 1

// Create makes an empty file. fs.ErrExist.
func (f *FS) Create(ctx context.Context, name string, mode fs.FileMode) error {
	return f.inParent(ctx, "create", procCreate, name, append([]uint32{guarded}, withMode(mode)...)...)
}

// Remove removes a file. fs.ErrNotExist.
func (f *FS) Remove(ctx context.Context, name string) error {
	return f.inParent(ctx, "remove", procRemove, name)
}

// Rmdir removes an empty directory. syscall.ENOTEMPTY, fs.ErrNotExist.
func (f *FS) Rmdir(ctx context.Context, name string) error {
	return f.inParent(ctx, "remove", procRmdir, name)
}

// Link gives a file another name, which nothing may have. fs.ErrExist.
func (f *FS) Link(ctx context.Context, from, to string) error {
	file, _, err := f.find(ctx, from)
	var place xdr
	if err == nil {
		place, err = f.parent(ctx, to)
	}
	if err == nil {
		_, err = f.call(ctx, procLink, append(xdr(nil).opaque(file), place...))
	}
	return pathError("link "+from+" to", to, err)
}

// Rename gives a file another name, in the place of what has that name.
func (f *FS) Rename(ctx context.Context, from, to string) error {
	args, err := f.parent(ctx, from)
	var place xdr
	if err == nil {
		place, err = f.parent(ctx, to)
	}
	if err == nil {
		_, err = f.call(ctx, procRename, append(args, place...))
	}
	return pathError("rename "+from+" to", to, err)
}

// Truncate gives a file a size, in bytes.
func (f *FS) Truncate(ctx context.Context, name string, size int64) error {
	return f.set(ctx, name, sizeOnly(size))
}

// sizeOnly are attributes to set: no mode, user, group; then the size; no times, and no condition.
func sizeOnly(size int64) xdr {
	return xdr(nil).uint32(0, 0, 0, 1).uint64(uint64(size)).uint32(0, 0, 0) //nolint:gosec // not negative
}

// Chmod sets a file's permissions.
func (f *FS) Chmod(ctx context.Context, name string, mode fs.FileMode) error {
	return f.set(ctx, name, xdr(nil).uint32(withMode(mode)...).uint32(0))
}

func (f *FS) set(ctx context.Context, name string, attributes xdr) error {
	h, _, err := f.find(ctx, name)
	if err == nil {
		_, err = f.call(ctx, procSetAttr, append(xdr(nil).opaque(h), attributes...))
	}
	return pathError("change", name, err)
}

// Space is that of the file system, in bytes.
type Space struct{ Total, Free, Available int64 }

// Space asks for it.
func (f *FS) Space(ctx context.Context) (Space, error) {
	r, err := f.call(ctx, procFSStat, xdr(nil).opaque(f.root))
	if err != nil {
		return Space{}, err
	}
	r.attributes()
	s := Space{r.int64(), r.int64(), r.int64()}
	if r.bad {
		return Space{}, errReply
	}
	return s, nil
}

// ReadDir lists a directory in the server's order. fs.ErrNotExist.
func (f *FS) ReadDir(ctx context.Context, name string) ([]Info, error) {
	dir, _, err := f.find(ctx, name)
	var all []Info
	var cookie, verifier uint64
	for end := false; err == nil && !end; {
		var r *reply
		// So much of names, and of the whole answer.
		if r, err = f.call(ctx, procReadDirPlus, xdr(nil).opaque(dir).uint64(cookie, verifier).uint32(8<<10, 64<<10)); err != nil {
			if errors.Is(err, errChanged) && cookie != 0 {
				all, cookie, verifier, err = nil, 0, 0, nil
				continue
			}
			break
		}
		r.attributes()
		verifier = r.uint64()
		var part []Info
		if part, cookie, end = r.entries(cookie); r.bad || len(part) == 0 && !end {
			err = errReply
		} else if f.listed.Add(int64(len(part))) > maxNames {
			err = errEndless
		}
		all = append(all, part...)
	}
	if err != nil {
		return nil, pathError("list", name, err)
	}
	return f.complete(ctx, name, all)
}

// complete drops the directory itself and its parent, and asks for the attributes that the server left out.
func (f *FS) complete(ctx context.Context, dir string, all []Info) ([]Info, error) {
	var files []Info
	for _, info := range all {
		if info.Name == "." || info.Name == ".." {
			continue
		}
		if info.ID == 0 {
			now, err := f.Stat(ctx, path.Join(dir, info.Name))
			if errors.Is(err, fs.ErrNotExist) {
				continue
			} else if err != nil {
				return nil, err
			}
			info = now
		}
		files = append(files, info)
	}
	return files, nil
}
