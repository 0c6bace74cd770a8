package worker

import (
	"context"
	"errors"
	"os"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

// The worker reads one request from its standard input, and writes messages to its standard output until the one with
// an outcome. Closing its standard input cancels the operation. Both sides are the same program, so the protocol has no
// version.

type operation string

const (
	opInit     operation = "init"
	opList     operation = "list"
	opBackup   operation = "backup"
	opManifest operation = "manifest"
	opRestore  operation = "restore"
	opAnnotate operation = "annotate"
	opDelete   operation = "delete"
	opMaintain operation = "maintain"
	opBrowse   operation = "browse"

	opCheckPassword  operation = "check-password"
	opChangePassword operation = "change-password"
)

type request struct {
	Op         operation
	At         backup.Location
	Name       string
	Names      []string
	Password   string
	Annotation backup.Annotation
	Backup     backup.Request
	Restore    backup.RestoreRequest
	Bandwidth  int64

	// Sockets, by device, Root and Stream are the numbers of inherited descriptors. 0 is none.
	Sockets      map[string]uintptr
	Root, Stream uintptr

	// control is the socket of opBrowse, and the only inherited descriptor there.
	control *os.File
	Browse  backup.BrowseOptions
}

// firstInherited is the descriptor of the first of exec.Cmd.ExtraFiles.
const firstInherited = 3

// tree returns the request's file tree, or nil.
func (r *request) tree() *backup.Tree {
	if r.Op == opBackup {
		return r.Backup.Tree
	}
	return r.Restore.Tree
}

// detach numbers the files of the request, and returns them for the worker to inherit.
func (r *request) detach() (files []*os.File) {
	add := func(f *os.File) uintptr {
		files = append(files, f)
		return uintptr(firstInherited + len(files) - 1)
	}
	if r.Op == opBrowse {
		add(r.control)
	}
	r.Sockets = map[string]uintptr{}
	for device, e := range r.Backup.Exports {
		if e.Socket != nil {
			r.Sockets[device] = add(e.Socket)
		}
	}
	if t := r.tree(); t != nil {
		r.Root = add(t.Root)
	}
	if r.At.Stream != nil {
		r.Stream = add(r.At.Stream.Socket)
	}
	return files
}

// attach is the worker's side of detach.
func (r *request) attach(inherit func(fd uintptr, name string) *os.File) {
	if r.Op == opBrowse {
		r.control = inherit(firstInherited, "control")
	}
	for device, fd := range r.Sockets {
		e := r.Backup.Exports[device]
		e.Socket = inherit(fd, device)
		r.Backup.Exports[device] = e
	}
	if t := r.tree(); t != nil {
		t.Root = inherit(r.Root, "root")
	}
	if r.At.Stream != nil {
		r.At.Stream.Socket = inherit(r.Stream, "stream")
	}
}

// message is sent by the worker. Exactly one field is set.
type message struct {
	Log      string    `json:",omitempty"`
	Phase    string    `json:",omitempty"`
	Progress *progress `json:",omitempty"`
	Advanced bool      `json:",omitempty"`
	Confirm  bool      `json:",omitempty"`
	Outcome  *outcome  `json:",omitempty"`
}

// report repeats, in the agent (Sauh's per-node service), the call that made the worker send m.
func (m message) report(ctx context.Context) {
	switch {
	case m.Phase != "":
		storage.Phase(ctx, m.Phase)
	case m.Progress != nil:
		storage.Progress(ctx, m.Progress.Done, m.Progress.Total)
	case m.Advanced:
		storage.ResetStallTimeout(ctx)
	case m.Log != "":
		backup.Logf(ctx, "%s", m.Log)
	}
}

type progress struct{ Done, Total int64 }

type outcome struct {
	Infos    []backup.Info
	Manifest backup.Manifest
	Result   backup.Result
	// Error is the text of the error, and Kinds names the sentinels that it matches.
	Error string
	Kinds []string
}

func sentinels() map[string]error {
	return map[string]error{
		"corrupt": backup.ErrCorrupt, "password": backup.ErrPassword, "no-space": storage.ErrNoSpace,
		"not-found": model.ErrNotFound, "exists": model.ErrExists, "busy": model.ErrBusy,
		"unavailable": model.ErrUnavailable, "invalid": model.ErrInvalid, "forbidden": model.ErrForbidden,
		"conflict": model.ErrConflict, "discarded": backup.ErrDiscarded,
	}
}

func (o *outcome) fail(err error) {
	o.Error = err.Error()
	for kind, sentinel := range sentinels() {
		if errors.Is(err, sentinel) {
			o.Kinds = append(o.Kinds, kind)
		}
	}
}

func (o *outcome) err() error {
	if o.Error == "" {
		return nil
	}
	e := &workerError{text: o.Error}
	for _, kind := range o.Kinds {
		e.kinds = append(e.kinds, sentinels()[kind])
	}
	return e
}

// workerError is an error that has crossed the process boundary.
type workerError struct {
	text  string
	kinds []error
}

func (e *workerError) Error() string   { return e.text }
func (e *workerError) Unwrap() []error { return e.kinds }
