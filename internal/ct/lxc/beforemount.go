package lxc

import (
	"context"

	"sauh.dev/sauh/internal/vm/qmp"
)

// Daemon is the qemu-storage-daemon of a running or starting container. [Process] describes the methods.
type Daemon interface {
	Spec() Spec
	QMP(ctx context.Context) (*qmp.Conn, error)
	NBDSocket() string
	SocketDir() string
}

type beforeMountKey struct{}

// WithBeforeMount returns a context with which [Start] calls f when qemu-storage-daemon has opened the volumes, and
// nothing has written to them yet. An error of f aborts the start. The Daemon is usable until the container exits. No
// volume of such a container is direct.
func WithBeforeMount(ctx context.Context, f func(context.Context, Daemon) error) context.Context {
	return context.WithValue(ctx, beforeMountKey{}, f)
}

func beforeMountOf(ctx context.Context) func(context.Context, Daemon) error {
	f, _ := ctx.Value(beforeMountKey{}).(func(context.Context, Daemon) error)
	return f
}

func (l *launch) beforeMount(ctx context.Context) error {
	if f := beforeMountOf(ctx); f != nil {
		return f(ctx, &startingDaemon{l.Spec, l.conn})
	}
	return nil
}

type startingDaemon struct {
	spec Spec
	conn *qmp.Conn
}

func (d *startingDaemon) Spec() Spec                             { return d.spec }
func (d *startingDaemon) QMP(context.Context) (*qmp.Conn, error) { return d.conn, d.conn.Err() }
func (d *startingDaemon) NBDSocket() string                      { return d.spec.nbdSocket() }
func (d *startingDaemon) SocketDir() string                      { return d.spec.path(socketDir) }
