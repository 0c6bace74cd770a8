package qemumigrate

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/migrate"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/vm/block"
	"sauh.dev/sauh/internal/vm/qmp"
)

// Disk is a local disk of the source. The target allocates an empty volume for it, which the source's QEMU fills while
// the guest runs.
type Disk struct {
	// Node is the disk's block node, which has the same name on both sides.
	Node string `json:"node"`
	// Volume is its ID on the source, and Storage the storage on the target.
	Volume  string `json:"volume"`
	Storage string `json:"storage"`
	Format  string `json:"format"`
	Size    int64  `json:"size"` // bytes
	// Used is how many bytes of data the disk has; 0 if that is unknown.
	Used int64 `json:"used,omitempty"`
	// Discard says that zeroes become holes on the target.
	Discard bool `json:"discard,omitempty"`
	// HidesBase is block.Mirror.HidesBase. Only the source needs it.
	HidesBase bool `json:"-"`
	// Since names the snapshot of the disk that the target already has, which was taken after [TrackWrites]. "" means
	// that the target has nothing.
	Since string `json:"since,omitempty"`
	// Track names a dirty bitmap in which the target records the guest's writes from its arrival on, so that the
	// source's volume can become a replica. The bitmap may be missing, but it never lacks a write. "" is none.
	Track string `json:"track,omitempty"`
	// Final is the mark (snapshot name and ID) after which the bitmap Track is named. Only the source needs it.
	Final storage.Mark `json:"-"`
	// ReadOnly marks a volume that the guest only reads. The target creates it from the content in the request, and
	// QEMU copies nothing.
	ReadOnly bool `json:"medium,omitempty"`
	// TPMState marks the state of a TPM, which is part of the memory stream. The target's TPM writes it to the empty
	// volume before the commit.
	TPMState bool `json:"state,omitempty"`
	// Unused marks a volume that no process has open. The source's agent (the per-node daemon) sends it before QEMU
	// copies anything.
	Unused bool `json:"idle,omitempty"`
}

// MirroredDisks returns the disks that the source's QEMU mirrors.
func MirroredDisks(disks []Disk) []Disk {
	return slices.DeleteFunc(slices.Clone(disks), func(d Disk) bool { return d.ReadOnly || d.TPMState || d.Unused })
}

// The names in QEMU of the TLS object and the socket, and the prefixes of each disk's NBD node and mirror job.
const (
	disksKeys   = "sauh-disks"
	disksSocket = "sauh-disks"
	copyNode    = "to-"
	copyJob     = "copy-"
	// changesNode is the prefix of a disk's second connection; see block.Changes.
	changesNode = copyNode + "old-"
)

// putDiskKeys gives QEMU the key of the disks' connections.
func (m monitor) putDiskKeys(ctx context.Context, q QEMU, key, endpoint string) error {
	dir, err := q.PutDiskKeys(ctx, keyUser+":"+key+"\n")
	if err != nil {
		return fmt.Errorf("disk connection key: %w", err)
	}
	if err := m.doIgnoringRefusal(ctx, "object-del", map[string]any{"id": disksKeys}); err != nil {
		return err
	}
	object := map[string]any{
		"qom-type": "tls-creds-psk", "id": disksKeys, "dir": dir, "endpoint": endpoint, "priority": Ciphers,
	}
	if endpoint == "client" {
		object["username"] = keyUser
	}
	return m.do(ctx, "object-add", object, nil)
}

// doIgnoringRefusal runs a command and ignores an error response, which QEMU sends if there is nothing left to do.
func (m monitor) doIgnoringRefusal(ctx context.Context, command string, args any) error {
	var refusal *qmp.Error
	if err := m.do(ctx, command, args, nil); err != nil && !errors.As(err, &refusal) {
		return err
	}
	return nil
}

// exportDisks exports the target's disks over NBD for the source's mirrors, and returns the port.
func (m monitor) exportDisks(
	ctx context.Context, q QEMU, host string, disks []Disk, key string,
) (port string, err error) {
	port, err = q.Listen(ctx, host, disksSocket)
	if err != nil {
		return "", err
	}
	credentials := ""
	if key != "" {
		if err := m.putDiskKeys(ctx, q, key, "server"); err != nil {
			return "", err
		}
		credentials = disksKeys
	}
	if err := m.block().ServeRemote(ctx, disksSocket, credentials); err != nil {
		return "", err
	}
	for _, d := range disks {
		if err := m.block().Export(ctx, block.Export{ID: copyNode + d.Node, Node: d.Node, Writable: true}); err != nil {
			return "", err
		}
	}
	return port, nil
}

// unexportDisks undoes exportDisks. Afterwards, only this process can write to the disks.
func (m monitor) unexportDisks(ctx context.Context) error {
	return errors.Join(m.block().StopServer(ctx),
		m.doIgnoringRefusal(ctx, "object-del", map[string]any{"id": disksKeys}))
}

// connectDisk adds an NBD node for a disk on the target, and returns its options.
func (s *source) connectDisk(ctx context.Context, prefix string, d Disk) (map[string]any, error) {
	node := map[string]any{
		"driver": "nbd", "node-name": prefix + d.Node, "export": d.Node, "open-timeout": 5,
		"server":  map[string]any{"type": "inet", "host": s.prepared.Host, "port": s.prepared.DisksPort},
		"discard": "unmap", "detect-zeroes": "unmap",
	}
	if s.key != "" {
		node["tls-creds"] = disksKeys
	}
	return node, block.Of(s.qemu.QMP()).AddNode(ctx, node)
}

// startMirrors starts mirroring the disks to the target's exports.
func (s *source) startMirrors(ctx context.Context, bandwidth int64) error {
	m, n := monitor{s.qemu.QMP()}, int64(len(s.mirrored))
	if s.key != "" {
		if err := m.putDiskKeys(ctx, s.qemu, s.key, "client"); err != nil {
			return err
		}
	}
	var jobs []block.Mirror
	for _, d := range s.mirrored {
		node, err := s.connectDisk(ctx, copyNode, d)
		if err != nil {
			return err
		}
		job := block.Mirror{
			ID: copyJob + d.Node, Source: d.Node, Target: node, Version: m.Version(), HidesBase: d.HidesBase,
			Bandwidth: (bandwidth + n - 1) / n,
			Paused:    func(f func() error) error { return m.whilePaused(ctx, f) },
		}
		if d.Since != "" {
			if _, err := s.connectDisk(ctx, changesNode, d); err != nil {
				return err
			}
			job.CatchUp = func(ctx context.Context) error { return s.catchUp(ctx, d, bandwidth) }
		}
		jobs = append(jobs, job)
	}
	stallCtx, cancel := storage.WithStallTimeout(qmp.WithCommandTimeout(ctx, s.Config.StallLimit), s.Config.StallLimit)
	defer cancel()
	return m.block().StartMirrors(stallCtx, jobs...)
}

// mirrors returns the mirror jobs of a migration.
func (m monitor) mirrors(ctx context.Context) ([]block.Job, error) {
	return m.block().Jobs(ctx, copyJob)
}

// completeMirrors ends the mirrors while the guest is paused. It fails unless there are n, and each has copied all of
// the guest's writes.
func (m monitor) completeMirrors(ctx context.Context, n int) error {
	all, err := m.mirrors(ctx)
	if err != nil {
		return err
	}
	if len(all) != n {
		return fmt.Errorf("only %d of %d disks are being mirrored", len(all), n)
	}
	return m.block().Detach(ctx, all)
}

// dropMirrors cancels all mirrors, complete or not, and removes their nodes. It is idempotent.
func (m monitor) dropMirrors(ctx context.Context) error {
	if err := m.yankMirrors(ctx); err != nil {
		return err
	}
	if err := m.block().DropChanges(ctx); err != nil {
		return err
	}
	if err := m.block().DropAll(ctx, copyJob); err != nil {
		return err
	}
	if err := m.block().RemoveNodes(ctx, copyNode); err != nil {
		return err
	}
	return m.doIgnoringRefusal(ctx, "object-del", map[string]any{"id": disksKeys})
}

// yankMirrors breaks the connections to the target's disks, even while QEMU is blocked on them and accepts no other
// command. As long as connections to an unresponsive target exist, a mirror cannot end and the guest's writes wait for
// the requests in flight. This needs no proof of ownership: a target with incomplete disks never gets the end of the
// memory, and the mirrors have ended by the time of migrate-continue.
func (m monitor) yankMirrors(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, qmpTimeout)
	defer cancel()
	var all []struct {
		Type string `json:"type"`
		Node string `json:"node-name"`
	}
	var refusal *qmp.Error
	if err := m.ExecuteOOB(ctx, "query-yank", nil, &all); err != nil && !errors.As(err, &refusal) {
		return err
	}
	for _, c := range all {
		if c.Type != "block-node" || !strings.HasPrefix(c.Node, copyNode) {
			continue
		}
		which := map[string]any{"instances": []any{c}}
		// the connection may have ended meanwhile
		if err := m.ExecuteOOB(ctx, "yank", which, nil); err != nil && !errors.As(err, &refusal) {
			return err
		}
	}
	return nil
}

// mirror executes migrate.Mirror.
func (s *source) mirror(ctx context.Context, how migrate.Mirror) error {
	m := monitor{s.qemu.QMP()}
	if err := m.dropMirrors(ctx); err != nil { // left by an earlier migration
		return err
	}
	starting, cancel := context.WithCancel(ctx) // the start waits for the target
	defer cancel()
	defer context.AfterFunc(s.userCtx, cancel)()
	storage.Phase(ctx, string(migrate.PhaseDisks))
	if err := s.startMirrors(starting, how.Bandwidth); err != nil {
		return err
	}
	s.subscribe(ctx) // not earlier: starting a mirror can pause the guest briefly, which is not the switchover
	return nil
}

// completeMirrors executes migrate.CompleteMirrors. The guest is paused, so a mirror that ends cleanly has every
// acknowledged write.
func (s *source) completeMirrors(ctx context.Context) error {
	limit, _ := s.state.Limits()
	ctx, cancel := context.WithTimeout(qmp.WithCommandTimeout(ctx, limit), limit)
	defer cancel()
	m := monitor{s.qemu.QMP()}
	if err := m.completeMirrors(ctx, len(s.mirrored)); err != nil {
		return err
	}
	return m.do(ctx, "migrate-continue", map[string]any{"state": "pre-switchover"}, nil)
}

// pollMirrors reports the progress of the mirrors, or the failure of one.
func (s *source) pollMirrors(ctx context.Context) []migrate.Event {
	if s.events == nil || len(s.mirrored) == 0 || s.state.Phase != migrate.PhaseDisks &&
		s.state.Phase != migrate.PhasePrecopy {
		return nil
	}
	pollCtx, cancel := context.WithTimeout(ctx, pollTimeout)
	defer cancel()
	all, err := monitor{s.qemu.QMP()}.mirrors(pollCtx)
	if err != nil {
		s.unresponsive = errors.Is(err, context.DeadlineExceeded)
		return nil // the next poll retries
	}
	s.unresponsive = false
	progress := migrate.Mirrored{Ready: len(all) == len(s.mirrored)}
	total := int64(0)
	for _, j := range all {
		if j.Status == block.Concluded || j.Status == block.Aborting {
			return []migrate.Event{migrate.Failed{Reason: "disk mirror failed: " + j.Error}}
		}
		progress.Copied += j.Done
		total += j.Total
		progress.Ready = progress.Ready && j.Status == block.Ready
	}
	progress.Left = total - progress.Copied
	if s.state.Phase == migrate.PhaseDisks {
		storage.Progress(ctx, progress.Copied, total)
		identical := s.synchronizeMirrors(pollCtx, all)
		progress.Ready = progress.Ready && identical
	}
	return []migrate.Event{progress}
}

// synchronizeMirrors makes the guest's writes wait for the target once every disk has been copied once. Earlier, they
// would queue behind the copy. It reports whether all disks are identical; the next call repeats what has failed.
func (s *source) synchronizeMirrors(ctx context.Context, jobs []block.Job) (identical bool) {
	if s.firstPass == nil {
		s.firstPass = map[string]int64{}
		for _, d := range s.mirrored {
			i := slices.IndexFunc(jobs, func(j block.Job) bool { return j.ID == copyJob+d.Node })
			if s.firstPass[copyJob+d.Node] = d.Size; d.Since != "" && i >= 0 {
				s.firstPass[copyJob+d.Node] = jobs[i].Total // what the guest wrote during catchUp
			}
		}
	}
	inFirstPass := func(j block.Job) bool { return j.Status != block.Ready && j.Done < s.firstPass[j.ID] }
	if slices.ContainsFunc(jobs, inFirstPass) {
		return false
	}
	m := monitor{s.qemu.QMP()}
	identical = true
	for _, j := range jobs {
		var same bool
		var err error
		if j.Status == block.Ready {
			same, err = m.block().Synchronize(ctx, j.ID)
		} else {
			err = m.block().BlockWrites(ctx, j.ID)
		}
		identical = identical && same && err == nil
	}
	return identical
}

// exportDisks prepares the target for the source's mirrors.
func (r *target) exportDisks(ctx context.Context, host string) (err error) {
	r.response.Sent = len(r.sent)
	if written := MirroredDisks(r.disks); len(written) > 0 {
		r.response.DisksPort, err = monitor{r.qemu.QMP()}.exportDisks(ctx, r.qemu, host, written, r.key)
	}
	return err
}

// sendUnused sends the unused volumes, and returns their IDs on the target by their IDs on the source.
func (s *source) sendUnused() (sent map[string]string, err error) {
	ctx, end := context.WithCancel(s.userCtx)
	defer end()
	gone := s.qemu.QMP().Done()
	go func() {
		select {
		case <-gone: // the guest has stopped, and cannot start until the migration has ended
			end()
		case <-ctx.Done():
		}
	}()
	for _, d := range s.Disks {
		if !d.Unused {
			continue
		}
		if sent == nil {
			sent = map[string]string{}
		}
		if sent[d.Volume], err = s.Send(ctx, d); err != nil {
			return nil, err
		}
	}
	return sent, nil
}

// allocate creates the volumes for the incoming disks, and records them together with those that were already sent.
func (r *target) allocate(ctx context.Context) (err error) {
	r.local.Volumes = r.sent
	if len(r.disks) == 0 {
		return nil
	}
	if r.Allocate == nil {
		return model.Errorf(model.ErrUnavailable, "node %s does not accept local disks", r.Node)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(r.abortCtx, cancel)()
	if r.local.Volumes, err = r.Allocate(ctx, r.id, r.disks, r.content); err == nil {
		maps.Copy(r.local.Volumes, r.sent)
	}
	return err
}

// targetConfig returns the guest's configuration with the target's volumes.
func (c *committer) targetConfig() []byte {
	if len(c.local.Volumes) == 0 {
		return c.conf.Value
	}
	return pveconf.RenameVolumes(c.conf.Value, c.local.Volumes)
}
