package guest

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"sauh.dev/sauh/internal/lab/guest/ledger"
	"sauh.dev/sauh/internal/lab/integrity"
)

// Guest holds the services of one boot of the lab's test guest, including the ledger (a log of numbered records for
// write verification). It contains nothing that requires running as init.
type Guest struct {
	config     Config
	boot       ledger.BootID
	booted     time.Time
	ledger     *LedgerService
	blocks     *integrity.Server
	dirty      *Dirtier
	maxDirty   int // MiB
	faults     Faults
	agentMuted atomic.Bool              // the guest agent drops its responses
	clip       atomic.Pointer[[][]byte] // the frames of the video
	// videoPort is 0, any port, unless the guest listens on its standard ports.
	videoPort int
	// measureDisk is nil where the disk is not the guest's own.
	measureDisk func(context.Context) (DiskSpeed, error)
}

// New creates the services of a boot. maxDirtyMiB limits the memory that /dirty may use. Requests for a nil fault are
// rejected.
func New(c Config, boot ledger.BootID, booted time.Time, l *LedgerService, maxDirtyMiB int, f Faults) *Guest {
	return &Guest{
		config: c, boot: boot, booted: booted, ledger: l, dirty: NewDirtier(), maxDirty: maxDirtyMiB, faults: f,
		blocks: &integrity.Server{Boot: boot.String()},
	}
}

// Listeners are the services' sockets.
type Listeners struct {
	HTTP   net.Listener
	Ledger net.Listener
	// VideoPort is the source port of the video; 0 is any.
	VideoPort int
}

// Listen opens the guest's ports on host, "" for all addresses.
func Listen(ctx context.Context, host string) (Listeners, error) {
	l := Listeners{VideoPort: VideoPort}
	var lc net.ListenConfig
	var err error
	if l.HTTP, err = lc.Listen(ctx, "tcp4", fmt.Sprintf("%s:%d", host, HTTPPort)); err != nil {
		return l, fmt.Errorf("listen for http: %w", err)
	}
	if l.Ledger, err = lc.Listen(ctx, "tcp4", fmt.Sprintf("%s:%d", host, LedgerPort)); err != nil {
		return l, fmt.Errorf("listen for ledger: %w", err)
	}
	return l, nil
}

// Serve runs all services until ctx is done or one of them ends, and returns
// the first error. It closes the listeners.
func (g *Guest) Serve(ctx context.Context, l Listeners) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	g.videoPort = l.VideoPort
	var wg sync.WaitGroup
	run := func(name string, f func() error) {
		wg.Go(func() {
			if err := f(); err != nil {
				cancel(fmt.Errorf("serve %s: %w", name, err))
			}
		})
	}
	run("http", func() error { return serveHTTP(ctx, l.HTTP, g.Handler()) })
	run("ledger", func() error { return g.ledger.Serve(ctx, l.Ledger) })
	wg.Go(func() { g.dirty.Run(ctx) })
	<-ctx.Done()
	wg.Wait()
	g.blocks.Disconnect() // while Linux powers off, it fails all requests to VirtIO disks
	if cause := context.Cause(ctx); !errors.Is(cause, context.Canceled) {
		return cause
	}
	return nil
}

func serveHTTP(ctx context.Context, ln net.Listener, h http.Handler) error {
	srv := &http.Server{Handler: h, ReadHeaderTimeout: 10 * time.Second}
	stop := context.AfterFunc(ctx, func() { _ = srv.Close() })
	defer stop()
	if err := srv.Serve(ln); err != nil && ctx.Err() == nil {
		return fmt.Errorf("http: %w", err)
	}
	return nil
}
