package guest

import (
	"context"
	"errors"
	"sync"
	"time"
)

// ServiceCommand is the argument that makes the guest's program call [RunService].
const ServiceCommand = "serve"

// RunService provides the probe guest's services inside another operating system, which owns the network and the
// power button. It keeps the ledger on device, and refuses a device without a configuration block. It returns only with
// an error.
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
	g.measureDisk = func(ctx context.Context) (DiskSpeed, error) { return measureDevice(ctx, device) }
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
