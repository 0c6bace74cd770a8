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

// replicaServer is the qemu-storage-daemon that exports a guest's replicas over NBD.
type replicaServer struct {
	*qemu.ImageServer
	token, socket string
	disks         []diskSpec
	// streams are the connections that carry the guest's writes.
	streams []net.Conn
}

func (s *Service) serve(ctx context.Context, e *entry, token string, disks []diskSpec, images []qemu.Disk) error {
	socket := filepath.Join(s.Paths.Run, "replica-"+e.id.String()+".sock")
	_ = os.Remove(socket) // left by a server that was killed
	// If qemu-storage-daemon dies, acknowledged writes to a raw image survive in the page cache, but the cached
	// metadata of a qcow2 image is lost.
	cached := slices.ContainsFunc(images, func(d qemu.Disk) bool { return d.Format != storage.Raw })
	server, err := qemu.ServeImages(ctx, images, socket)
	if err != nil {
		return err
	}
	e.server = &replicaServer{ImageServer: server, token: token, socket: socket, disks: disks}
	if err := s.setIntact(e.id, !cached); err != nil {
		return errors.Join(err, s.closeReplicas(ctx, e))
	}
	return nil
}

// intactFile returns the path of a file that contains the current boot ID while a guest's replicas are intact. Intact
// replicas have every write that they acknowledged on their last connection, and would keep it if this agent (the
// per-node daemon) and its storage daemon died.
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

// closeReplicas stops exporting a guest's replicas. If it returns nil, nothing can write to them any more. They no
// longer count as intact; see intactFile.
func (s *Service) closeReplicas(ctx context.Context, e *entry) error {
	if err := s.setIntact(e.id, false); err != nil {
		return err
	}
	return s.stopServer(ctx, e)
}

// closeIntact is like closeReplicas, but flushes the replicas first. If that succeeds, they count as intact afterwards.
func (s *Service) closeIntact(ctx context.Context, e *entry) error {
	if e.server == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, s.Storages.Timeout())
	defer cancel()
	for _, stream := range e.server.streams { // so that no write is acknowledged after the flush
		stream.Close()
	}
	var err error
	for _, d := range e.server.disks {
		err = errors.Join(err, e.server.flush(ctx, d))
	}
	if err := s.setIntact(e.id, err == nil); err != nil {
		return errors.Join(err, s.closeReplicas(ctx, e))
	}
	return s.stopServer(ctx, e)
}

func (v *replicaServer) flush(ctx context.Context, d diskSpec) error {
	conn, err := new(net.Dialer).DialContext(ctx, "unix", v.socket)
	if err != nil {
		return err
	}
	image, err := nbd.Open(ctx, conn, qemu.Disk{ID: d.Key}.Node())
	if err != nil {
		return err
	}
	defer image.Close() //nolint:errcheck // the flush has reported any error
	defer context.AfterFunc(ctx, image.Abort)()
	return image.Flush()
}

func (s *Service) stopServer(ctx context.Context, e *entry) error {
	if e.server == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, s.Storages.Timeout())
	defer cancel()
	if err := e.server.Stop(ctx); err != nil {
		return err
	}
	e.server = nil
	return nil
}
