package guest

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// ServiceCommand is the argument that makes the guest's program call [RunService].
const ServiceCommand = "serve"

// RunService provides the services of the probe guest (the lab's test guest) inside another operating system, which
// owns the network and the power button. It keeps the ledger (the write verification records) on device, and refuses a
// device without a configuration block. It returns only with an error.
func RunService(ctx context.Context, device string) error {
	booted := time.Now()
	dev, err := openDisk(ctx, device)
	if err != nil {
		return err
	}
	defer dev.Close()
	config, err := readConfig(dev)
	if err != nil {
		return err
	}
	return serveFrom(ctx, dev, config, booted)
}

// ContainerCommand is the argument that makes the guest's program call [RunInContainer].
const ContainerCommand = "container"

// RunInContainer is [RunService] for a container. It keeps the ledger in a sparse file with the layout of a probe
// guest's disk, and creates it if necessary. A record passes through the page cache, and is acknowledged after it has
// been synced.
func RunInContainer(ctx context.Context, file string) error {
	booted := time.Now()
	f, err := os.OpenFile(file, os.O_RDWR|os.O_CREATE|unix.O_DSYNC, 0o600)
	if err != nil {
		return err
	}
	defer f.Close()
	dir, err := os.Open(filepath.Dir(file))
	if err != nil {
		return err
	}
	defer dir.Close()
	name, err := os.Hostname()
	if err := errors.Join(err, f.Truncate(DiskSize), f.Sync(), dir.Sync()); err != nil {
		return err
	}
	return serveFrom(ctx, f, Config{Hostname: name}, booted)
}

func serveFrom(ctx context.Context, dev *os.File, config Config, booted time.Time) error {
	boot, err := bootID(booted)
	if err != nil {
		return err
	}
	buffers, err := alignedMemory(2 * readBuffer)
	if err != nil {
		return err
	}
	service := NewLedgerService(&section{f: dev, off: LedgerOffset}, LedgerSize, boot, buffers[:readBuffer])
	g := New(config, boot, booted, service, freeMiB()*3/4, Faults{})
	g.measureDisk = func(ctx context.Context) (DiskSpeed, error) { return measureDevice(ctx, dev.Name()) }
	listeners, err := Listen(ctx, "")
	if err != nil {
		return err
	}
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	var wg sync.WaitGroup
	wg.Go(func() { stop(errors.Join(errors.New("the echo service stopped"), runEcho(ctx))) })
	wg.Go(func() { stop(g.Serve(ctx, listeners)) })
	wg.Go(func() { _ = service.Open(time.Now, buffers[readBuffer:]) }) // every ledger request reports the error
	wg.Wait()
	return context.Cause(ctx)
}
