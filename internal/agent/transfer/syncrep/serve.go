package syncrep

import (
	"cmp"
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"slices"
	"sync"

	"sauh.dev/sauh/internal/agent/cluster/peer"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/nbd"
	"sauh.dev/sauh/internal/vm/qemu"
)

// The requests of the primary (the guest's node) to the replica's node.
const (
	openPath     = "syncrep/open"
	streamPath   = "syncrep/stream"
	mapPath      = "syncrep/map"
	digestsPath  = "syncrep/digests"
	snapshotPath = "syncrep/snapshot"
	lackingPath  = "syncrep/lacking"
	discardPath  = "syncrep/discard"
	expectPath   = "syncrep/expect"
)

// Register serves the requests of primaries.
func (s *Service) Register(p *peer.Client) {
	p.Handle("peer/"+openPath, s.open)
	p.Handle("peer/"+mapPath, s.mapSpan)
	p.Handle("peer/"+digestsPath, s.digests)
	p.Handle("peer/"+snapshotPath, s.snapshot)
	p.Handle("peer/"+lackingPath, s.findMissingSnapshot)
	p.Handle("peer/"+discardPath, s.discard)
	p.Handle("peer/"+expectPath, s.prepareStoppedArrival)
	p.HandleMember(streamPath, s.stream)
}

// readRequest selects the blocks of a replica at some offsets, or the span at one offset.
type readRequest struct {
	VMID    model.VMID `json:"vmid"`
	Token   string     `json:"token"`
	Key     string     `json:"key"`
	Offsets []int64    `json:"offsets"`
}

// dial connects to the NBD server of an exported replica. It does not perform the handshake.
func (s *Service) dial(ctx context.Context, q readRequest) (conn net.Conn, export string, size int64, err error) {
	err = s.withEntry(ctx, q.VMID, func(e *entry) error {
		var disks []diskSpec
		if e.server != nil && e.server.token == q.Token {
			disks = e.server.disks
		}
		i := slices.IndexFunc(disks, func(d diskSpec) bool { return d.Key == q.Key })
		if i < 0 {
			return model.Errorf(model.ErrConflict, "node %s has closed the replica of guest %s", s.Node, q.VMID)
		}
		export, size = qemu.Disk{ID: q.Key}.Node(), disks[i].Size
		conn, err = new(net.Dialer).DialContext(ctx, "unix", e.server.socket)
		if err == nil && len(q.Offsets) == 0 { // the connection will carry the guest's writes
			e.server.streams = append(e.server.streams, conn)
		}
		return err
	})
	return conn, export, size, err
}

// readReplica calls f with an NBD connection to a replica, and the size of its disk.
func (s *Service) readReplica(ctx context.Context, q readRequest, f func(image *nbd.Conn, size int64) error) error {
	ctx, cancel := context.WithTimeout(ctx, storage.StallTimeout)
	defer cancel()
	conn, export, size, err := s.dial(ctx, q)
	if err != nil {
		return err
	}
	image, err := nbd.Open(ctx, conn, export, nbd.Allocation)
	if err != nil {
		return err
	}
	defer image.Close() //nolint:errcheck // it was only read
	defer context.AfterFunc(ctx, image.Abort)()
	if len(q.Offsets) == 0 || slices.Min(q.Offsets) < 0 || slices.Max(q.Offsets) >= size {
		return model.Invalidf("offsets", "must be within the disk")
	}
	return f(image, size)
}

func (s *Service) mapSpan(ctx context.Context, _ string, q readRequest) (m blockMap, err error) {
	err = s.readReplica(ctx, q, func(image *nbd.Conn, size int64) (err error) {
		m, err = mapBlocks(image, nbd.Allocation, q.Offsets[0], size, isData)
		return err
	})
	return m, err
}

func (s *Service) digests(ctx context.Context, _ string, q readRequest) (all []byte, err error) {
	err = s.readReplica(ctx, q, func(image *nbd.Conn, size int64) error {
		return readRuns(image, q.Offsets, size, func(data []byte, _ int64) error {
			for part := range slices.Chunk(data, blockSize) {
				sum := digestOf(part)
				all = append(all, sum[:]...)
			}
			return nil
		})
	})
	return all, err
}

// stream carries the NBD requests for one replica. When it ends, this node stops exporting all replicas of the guest.
func (s *Service) stream(w http.ResponseWriter, r *http.Request, _ string) {
	ctx, query := r.Context(), r.URL.Query()
	id, bad := model.ParseVMID(query.Get("vmid"))
	q := readRequest{VMID: id, Token: query.Get("token"), Key: query.Get("disk")}
	if bad != nil {
		http.Error(w, bad.Error(), http.StatusBadRequest)
		return
	}
	image, export, _, err := s.dial(ctx, q)
	if err == nil {
		defer image.Close()
		err = nbd.Handshake(ctx, image, export)
	}
	if err != nil {
		http.Error(w, err.Error(), http.StatusConflict)
		return
	}
	primary, err := peer.Accept(w)
	if err == nil {
		splice(primary, image)
	}
	ctx = context.WithoutCancel(ctx)
	err = cmp.Or(err, s.withEntry(ctx, id, func(e *entry) error {
		if e.server == nil || e.server.token != q.Token {
			return nil
		}
		return s.closeIntact(ctx, e)
	}))
	if err != nil && !errors.Is(err, model.ErrUnavailable) {
		s.Log.Warn("cannot close the replica", "vmid", id, "err", err)
	}
}

// splice copies in both directions until one ends, and closes both connections.
func splice(a, b io.ReadWriteCloser) {
	var wg sync.WaitGroup
	for _, way := range [][2]io.ReadWriteCloser{{a, b}, {b, a}} {
		wg.Go(func() {
			_, _ = io.Copy(way[0], way[1]) // the primary notices any failure
			b.Close()
			a.Close()
		})
	}
	wg.Wait()
}
