package syncrep

import (
	"context"
	"errors"
	"net"
	"os"
	"path/filepath"
	"slices"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/nbd"
	"sauh.dev/sauh/internal/vm/qemu"
)

// served is the replicas of a guest while they are open.
type served struct {
	*qemu.ImageServer
	token, socket string
	disks         []wantedDisk
	// streams are the connections that carry the guest's writes.
	streams []net.Conn
}

func (s *Service) serve(ctx context.Context, e *entry, token string, disks []wantedDisk, images []qemu.Disk) error {
	socket := filepath.Join(s.Paths.Run, "replica-"+e.id.String()+".sock")
	_ = os.Remove(socket) // left by a server that was killed
	// The kernel has each acknowledged write to a raw image, but the daemon caches the metadata of a qcow2 image.
	cached := slices.ContainsFunc(images, func(d qemu.Disk) bool { return d.Format != storage.Raw })
	server, err := qemu.ServeImages(ctx, images, socket)
	if err != nil {
		return err
	}
	e.served = &served{ImageServer: server, token: token, socket: socket, disks: disks}
	if err := s.setIntact(e.id, !cached); err != nil {
		return errors.Join(err, s.fence(ctx, e))
	}
	return nil
}

// intactFile has the ID of this boot while a guest's replicas have every write that they have acknowledged on their
// last connection, and would keep them if this agent and its storage daemon died.
func (s *Service) intactFile(id model.VMID) string {
	return filepath.Join(s.Paths.SyncRun(), id.String()+".intact")
}

func (s *Service) isIntact(id model.VMID) bool {
	text, unread := os.ReadFile(s.intactFile(id))
	boot, err := sys.BootID()
	return unread == nil && err == nil && string(text) == boot
}

func (s *Service) setIntact(id model.VMID, intact bool) error {
	if !intact {
		return removeFile(s.intactFile(id))
	}
	boot, err := sys.BootID()
	if err = errors.Join(err, s.createRunDir()); err != nil {
		return err
	}
	return sys.WriteFile(s.intactFile(id), []byte(boot))
}

// fence returns nil when nothing can write to a guest's replicas any more. They no longer count as intact.
func (s *Service) fence(ctx context.Context, e *entry) error {
	if err := s.setIntact(e.id, false); err != nil {
		return err
	}
	return s.stopServer(ctx, e)
}

// closeIntact is like fence, but the replicas are intact afterwards if they can be flushed.
func (s *Service) closeIntact(ctx context.Context, e *entry) error {
	if e.served == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, s.Storages.Timeout())
	defer cancel()
	for _, stream := range e.served.streams { // so that no write is acknowledged after the flush
		stream.Close()
	}
	var err error
	for _, d := range e.served.disks {
		err = errors.Join(err, e.served.flush(ctx, d))
	}
	if err := s.setIntact(e.id, err == nil); err != nil {
		return errors.Join(err, s.fence(ctx, e))
	}
	return s.stopServer(ctx, e)
}

func (v *served) flush(ctx context.Context, d wantedDisk) error {
	conn, err := new(net.Dialer).DialContext(ctx, "unix", v.socket)
	if err != nil {
		return err
	}
	image, err := nbd.Open(ctx, conn, qemu.Disk{ID: d.Key}.Node())
	if err != nil {
		return err
	}
	defer image.Close() //nolint:errcheck // the flush has reported any error
	defer context.AfterFunc(ctx, image.Break)()
	return image.Flush()
}

func (s *Service) stopServer(ctx context.Context, e *entry) error {
	if e.served == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, s.Storages.Timeout())
	defer cancel()
	if err := e.served.Stop(ctx); err != nil {
		return err
	}
	e.served = nil
	return nil
}
