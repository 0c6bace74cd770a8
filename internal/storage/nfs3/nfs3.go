// Package nfs3 is a user-space NFSv3 client for managing image files without a mount. It lists, links, deletes and
// stats files, and reads and writes small ones.
//
// It has no cache, takes no locks and follows no symbolic links. It retries a call only if the server asks for that.
// Every call ends with its context, after which the FS is unusable. The constants come from RFC 1813 (NFS), RFC 5531
// (RPC) and RFC 1833 (rpcbind). Start reading with [Dial].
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

	"sauh.dev/sauh/internal/host/wait"
)

// The RPC programs, and the procedures that this package calls.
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
	rpcbindPort = 111
	protocolTCP = 6
	// maxData bounds the bytes read or written by one call. The server's limit may be lower.
	maxData = 1 << 20
	// maxNames bounds the directory entries listed over one connection. They are kept in memory, and a broken server
	// may never stop.
	maxNames = 1 << 18
	// maxName is Linux's limit on the length of a file name, in bytes.
	maxName = 255
	// maxHandle is NFS3_FHSIZE, in bytes.
	maxHandle = 64
)

var (
	errTooManyNames = errors.New(
		"the server lists too many files: check the server, or move some files to another export",
	)
	errChanged = errors.New("the directory keeps changing while it is being listed")
)

// FS is an export of a server. It is safe for concurrent use, and makes one call at a time.
type FS struct {
	conn              *conn
	root              handle
	maxRead, maxWrite uint32 // maximum bytes per call
	namesListed       atomic.Int64
}

// handle is an NFS file handle.
type handle []byte

// Info describes a file.
type Info struct {
	Name     string
	Mode     fs.FileMode // type and permissions
	Size     int64       // bytes
	Used     int64       // bytes allocated on the server
	ID       uint64      // file ID; the same for hard links
	Modified time.Time   // by the server's clock
}

// Dial connects to an export, or a directory in one, as root. It uses unprivileged source ports, as guests' QEMU
// processes do.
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
	f.maxRead = min(r.uint32(), maxData)
	r.skip(8) // rtpref, rtmult
	f.maxWrite = min(r.uint32(), maxData)
	if r.malformed || f.maxRead == 0 || f.maxWrite == 0 {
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
	if h := r.handle(); !r.malformed {
		return h, nil
	}
	return nil, errReply
}

// portsOf asks the server's rpcbind where programs listen.
func portsOf(ctx context.Context, server string, programs ...uint32) ([]uint32, error) {
	c, err := dial(ctx, server, rpcbindPort)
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
		if r.malformed || port == 0 || port > 65535 {
			return nil, ErrNoService
		}
		ports = append(ports, port)
	}
	return ports, nil
}

// ErrNoService means that the server is reachable, but does not offer NFSv3 or its mount service over TCP.
var ErrNoService = errors.New("the server does not offer NFSv3")

func dial(ctx context.Context, server string, port uint32) (*conn, error) {
	c, err := new(net.Dialer).DialContext(ctx, "tcp", net.JoinHostPort(server, strconv.Itoa(int(port))))
	if err != nil {
		return nil, err
	}
	return &conn{Conn: c}, nil
}

// retryDelay is the pause before retrying a call that the server has deferred.
const retryDelay = 100 * time.Millisecond

// call calls an NFS procedure and checks its status.
func (f *FS) call(ctx context.Context, procedure uint32, args xdr) (*reply, error) {
	for {
		r, err := f.conn.call(ctx, programNFS, 3, procedure, args)
		if err != nil {
			return nil, err
		}
		status := r.uint32()
		switch {
		case r.malformed:
			return nil, errReply
		case status == 0:
			return r, nil
		case status == statusStale && !bytes.HasPrefix(args, xdr(nil).opaque(f.root)):
			return nil, syscall.ENOENT // removed since the lookup
		case status != statusJukebox:
			return nil, errorOf(status)
		}
		if !wait.Sleep(ctx, retryDelay) {
			return nil, ctx.Err()
		}
	}
}

func pathError(op, name string, err error) error {
	if err == nil {
		return nil
	}
	return &fs.PathError{Op: op, Path: name, Err: err}
}

// find resolves a path from the root. name must not contain "..".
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
		if info, known = r.attributes(); r.malformed || !known {
			return nil, info, errReply
		}
		info.Name = part
	}
	return h, info, nil
}

// Stat describes the file at a path within the export. Errors: fs.ErrNotExist.
func (f *FS) Stat(ctx context.Context, name string) (Info, error) {
	_, info, err := f.find(ctx, name)
	return info, pathError("stat", name, err)
}

// Handle returns the server's handle of a file, which a later file of the same name or inode number does not have.
func (f *FS) Handle(ctx context.Context, name string) ([]byte, error) {
	h, _, err := f.find(ctx, name)
	return h, pathError("lookup", name, err)
}

// parent encodes the diropargs3 for a path: the directory's handle and the name in it.
func (f *FS) parent(ctx context.Context, name string) (xdr, error) {
	dir, _, err := f.find(ctx, path.Dir(name))
	return xdr(nil).opaque(dir).opaque([]byte(path.Base(name))), err
}

// inParent calls a procedure on a directory entry.
func (f *FS) inParent(ctx context.Context, op string, procedure uint32, name string, more ...uint32) error {
	args, err := f.parent(ctx, name)
	if err == nil {
		_, err = f.call(ctx, procedure, args.uint32(more...))
	}
	return pathError(op, name, err)
}

// withMode returns the attributes that set only the permissions.
func withMode(mode fs.FileMode) []uint32 { return []uint32{1, uint32(mode.Perm()), 0, 0, 0, 0, 0} }

// Mkdir creates a directory. Errors: fs.ErrExist.
func (f *FS) Mkdir(ctx context.Context, name string, mode fs.FileMode) error {
	return f.inParent(ctx, "mkdir", procMkdir, name, withMode(mode)...)
}

// guarded (GUARDED) makes CREATE fail if the file exists.
const guarded = 1

// Create creates an empty file. Errors: fs.ErrExist.
func (f *FS) Create(ctx context.Context, name string, mode fs.FileMode) error {
	return f.inParent(ctx, "create", procCreate, name, append([]uint32{guarded}, withMode(mode)...)...)
}

// Remove removes a file. Errors: fs.ErrNotExist.
func (f *FS) Remove(ctx context.Context, name string) error {
	return f.inParent(ctx, "remove", procRemove, name)
}

// Rmdir removes an empty directory. Errors: syscall.ENOTEMPTY, fs.ErrNotExist.
func (f *FS) Rmdir(ctx context.Context, name string) error {
	return f.inParent(ctx, "remove", procRmdir, name)
}

// Link creates a hard link. Errors: fs.ErrExist.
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

// Rename renames a file, replacing any file with the new name.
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

// Truncate sets a file's size in bytes.
func (f *FS) Truncate(ctx context.Context, name string, size int64) error {
	return f.set(ctx, name, sizeOnly(size))
}

// sizeOnly returns the SETATTR arguments that set only the size: no mode, user or group, the size, no times, and no
// ctime check (sattrguard3).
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

// Space is the capacity of a file system, in bytes.
type Space struct{ Total, Free, Available int64 }

// Space returns the capacity of the export's file system.
func (f *FS) Space(ctx context.Context) (Space, error) {
	r, err := f.call(ctx, procFSStat, xdr(nil).opaque(f.root))
	if err != nil {
		return Space{}, err
	}
	r.attributes()
	s := Space{r.int64(), r.int64(), r.int64()}
	if r.malformed {
		return Space{}, errReply
	}
	return s, nil
}

// ReadDir lists a directory in the server's order. Errors: fs.ErrNotExist.
func (f *FS) ReadDir(ctx context.Context, name string) ([]Info, error) {
	dir, _, err := f.find(ctx, name)
	var all []Info
	var cookie, verifier uint64
	for end := false; err == nil && !end; {
		var r *reply
		// dircount and maxcount, in bytes.
		if r, err = f.call(ctx, procReadDirPlus,
			xdr(nil).opaque(dir).uint64(cookie, verifier).uint32(8<<10, 64<<10)); err != nil {
			if errors.Is(err, errChanged) && cookie != 0 {
				all, cookie, verifier, err = nil, 0, 0, nil
				continue
			}
			break
		}
		r.attributes()
		verifier = r.uint64()
		var part []Info
		if part, cookie, end = r.entries(cookie); r.malformed || len(part) == 0 && !end {
			err = errReply
		} else if f.namesListed.Add(int64(len(part))) > maxNames {
			err = errTooManyNames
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
