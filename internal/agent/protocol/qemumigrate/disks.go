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

// Disk is one that only the source's node has. The target makes an empty one like it, which the source's QEMU fills while the guest writes.
type Disk struct {
	// Node is the disk's block node, which has the same name on both sides.
	Node string `json:"node"`
	// Volume is its id at the source, Storage the one that it goes to.
	Volume  string `json:"volume"`
	Storage string `json:"storage"`
	Format  string `json:"format"`
	Size    int64  `json:"size"` // bytes
	// Used is how many bytes of data the disk has; 0 if that is unknown.
	Used int64 `json:"used,omitempty"`
	// Discard says that zeroes become holes at the target.
	Discard bool `json:"discard,omitempty"`
	// HidesBase is block.Mirror.HidesBase. Only the source needs it.
	HidesBase bool `json:"-"`
	// Since names what the target has of the disk already: its content at a moment after [NoteWrites]. "" is nothing.
	Since string `json:"since,omitempty"`
	// Track names a dirty bitmap in which the target records the guest's writes from its arrival on, so that the
	// source's volume can become a replica. The bitmap may be missing, but it never lacks a write. "" is none.
	Track string `json:"track,omitempty"`
	// Final is the mark that Track stands for. Only the source needs it.
	Final storage.Mark `json:"-"`
	// Medium: the guest only reads it. The target makes one with the content that comes with the request, and QEMU copies nothing.
	Medium bool `json:"medium,omitempty"`
	// State: it is that of a TPM, which comes with the memory. The target's TPM writes it into the empty volume before the guest changes hands.
	State bool `json:"state,omitempty"`
	// Idle: no process has it open. The source's agent sends it before QEMU copies anything.
	Idle bool `json:"idle,omitempty"`
}

// Written are the disks that the source's QEMU copies.
func Written(disks []Disk) []Disk {
	return slices.DeleteFunc(slices.Clone(disks), func(d Disk) bool { return d.Medium || d.State || d.Idle })
}

// What QEMU calls the parts of a copy: the object with the key, the socket, and before the name of each disk's node the connection and the job.
const (
	disksKeys   = "sauh-disks"
	disksSocket = "sauh-disks"
	copyNode    = "to-"
	copyJob     = "copy-"
	// changesNode begins the name of a disk's second connection; see block.Changes.
	changesNode = copyNode + "old-"
)

// putDiskKeys gives QEMU the key of the disks' connections.
func (m monitor) putDiskKeys(ctx context.Context, q QEMU, key, endpoint string) error {
	dir, err := q.PutDiskKeys(ctx, keyUser+":"+key+"\n")
	if err != nil {
		return fmt.Errorf("disk connection key: %w", err)
	}
	if err := m.unless(ctx, "object-del", map[string]any{"id": disksKeys}); err != nil {
		return err
	}
	object := map[string]any{"qom-type": "tls-creds-psk", "id": disksKeys, "dir": dir, "endpoint": endpoint, "priority": Ciphers}
	if endpoint == "client" {
		object["username"] = keyUser
	}
	return m.do(ctx, "object-add", object, nil)
}

// unless does what QEMU may refuse because it is done already.
func (m monitor) unless(ctx context.Context, command string, args any) error {
	var refusal *qmp.Error
	if err := m.do(ctx, command, args, nil); err != nil && !errors.As(err, &refusal) {
		return err
	}
	return nil
}

// takeDisks has the target's process take what the source writes to its disks, and returns the port.
func (m monitor) takeDisks(ctx context.Context, q QEMU, host string, disks []Disk, key string) (port string, err error) {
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

// keepDisks ends what takeDisks began: from now on nobody but this process writes to the disks.
func (m monitor) keepDisks(ctx context.Context) error {
	return errors.Join(m.block().StopServer(ctx), m.unless(ctx, "object-del", map[string]any{"id": disksKeys}))
}

// connectDisk adds a node for a disk at the target, and returns its options.
func (s *source) connectDisk(ctx context.Context, prefix string, d Disk) (map[string]any, error) {
	node := map[string]any{
		"driver": "nbd", "node-name": prefix + d.Node, "export": d.Node, "open-timeout": 5,
		"server":  map[string]any{"type": "inet", "host": s.to.Host, "port": s.to.DisksPort},
		"discard": "unmap", "detect-zeroes": "unmap",
	}
	if s.key != "" {
		node["tls-creds"] = disksKeys
	}
	return node, block.Of(s.qemu.QMP()).AddNode(ctx, node)
}

// startMirrors begins to copy the disks to where the target takes them.
func (s *source) startMirrors(ctx context.Context, bandwidth int64) error {
	m, n := monitor{s.qemu.QMP()}, int64(len(s.written))
	if s.key != "" {
		if err := m.putDiskKeys(ctx, s.qemu, s.key, "client"); err != nil {
			return err
		}
	}
	var jobs []block.Mirror
	for _, d := range s.written {
		node, err := s.connectDisk(ctx, copyNode, d)
		if err != nil {
			return err
		}
		job := block.Mirror{
			ID: copyJob + d.Node, Source: d.Node, Target: node, Version: m.Version(), HidesBase: d.HidesBase,
			Bandwidth: (bandwidth + n - 1) / n,
			Paused:    func(f func() error) error { return m.paused(ctx, f) },
		}
		if d.Since != "" {
			if _, err := s.connectDisk(ctx, changesNode, d); err != nil {
				return err
			}
			job.CatchUp = func(ctx context.Context) error { return s.catchUp(ctx, d, bandwidth) }
		}
		jobs = append(jobs, job)
	}
	working, cancel := storage.WhileAdvancing(qmp.WithCommandTimeout(ctx, s.Config.StallLimit), s.Config.StallLimit)
	defer cancel()
	return m.block().StartMirrors(working, jobs...)
}

// copies are the jobs that copy disks.
func (m monitor) copies(ctx context.Context) ([]block.Job, error) {
	return m.block().Jobs(ctx, copyJob)
}

// endCopies ends copies that are whole because the guest stands still. It fails unless each of n has written all that the guest wrote.
func (m monitor) endCopies(ctx context.Context, n int) error {
	all, err := m.copies(ctx)
	if err != nil {
		return err
	}
	if len(all) != n {
		return fmt.Errorf("only %d of %d disks are being mirrored", len(all), n)
	}
	return m.block().Detach(ctx, all)
}

// dropCopies ends all copies at once, whole or not, and forgets them. It may be called again.
func (m monitor) dropCopies(ctx context.Context) error {
	if err := m.breakCopies(ctx); err != nil {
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
	return m.unless(ctx, "object-del", map[string]any{"id": disksKeys})
}

// breakCopies breaks the connections to the target's disks, also while QEMU waits for them and takes no other command. If the target is silent and they stand, then a copy does not end
// before what is on its way has arrived, and the guest's writes wait as long. No proof is needed: a target without all of the disks never gets the end
// of the memory, and when QEMU is told to send that the copies are over.
func (m monitor) breakCopies(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, qmpTimeout)
	defer cancel()
	var all []struct {
		Type string `json:"type"`
		Node string `json:"node-name"`
	}
	var refusal *qmp.Error
	if err := m.ExecuteNow(ctx, "query-yank", nil, &all); err != nil && !errors.As(err, &refusal) {
		return err
	}
	for _, c := range all {
		if c.Type != "block-node" || !strings.HasPrefix(c.Node, copyNode) {
			continue
		}
		which := map[string]any{"instances": []any{c}}
		if err := m.ExecuteNow(ctx, "yank", which, nil); err != nil && !errors.As(err, &refusal) { // it may be gone meanwhile
			return err
		}
	}
	return nil
}

// mirror carries migrate.Mirror out.
func (s *source) mirror(ctx context.Context, how migrate.Mirror) error {
	m := monitor{s.qemu.QMP()}
	if err := m.dropCopies(ctx); err != nil { // of an earlier migration
		return err
	}
	starting, cancel := context.WithCancel(ctx) // the start waits for the target
	defer cancel()
	defer context.AfterFunc(s.user, cancel)()
	storage.Phase(ctx, string(migrate.PhaseDisks))
	if err := s.startMirrors(starting, how.Bandwidth); err != nil {
		return err
	}
	s.subscribe(ctx) // not earlier: the guest may have stood still for a moment, which is no switch
	return nil
}

// handDisks carries migrate.HandDisks out. The guest stands still, so a copy that ends in order has all that it was told is written.
func (s *source) handDisks(ctx context.Context) error {
	limit, _ := s.state.Limits()
	ctx, cancel := context.WithTimeout(qmp.WithCommandTimeout(ctx, limit), limit)
	defer cancel()
	m := monitor{s.qemu.QMP()}
	if err := m.endCopies(ctx, len(s.written)); err != nil {
		return err
	}
	return m.do(ctx, "migrate-continue", map[string]any{"state": "pre-switchover"}, nil)
}

// lookAtDisks says how far the copies are, or that one broke off.
func (s *source) lookAtDisks(ctx context.Context) []migrate.Event {
	if s.events == nil || len(s.written) == 0 || s.state.Phase != migrate.PhaseDisks && s.state.Phase != migrate.PhasePrecopy {
		return nil
	}
	soon, cancel := context.WithTimeout(ctx, lookTimeout)
	defer cancel()
	all, err := monitor{s.qemu.QMP()}.copies(soon)
	if err != nil {
		s.silent = errors.Is(err, context.DeadlineExceeded)
		return nil // it is asked again soon
	}
	s.silent = false
	seen := migrate.Mirrored{Ready: len(all) == len(s.written)}
	total := int64(0)
	for _, j := range all {
		if j.Status == block.Concluded || j.Status == block.Aborting {
			return []migrate.Event{migrate.Failed{Reason: "disk mirror failed: " + j.Error}}
		}
		seen.Copied += j.Done
		total += j.Total
		seen.Ready = seen.Ready && j.Status == block.Ready
	}
	seen.Left = total - seen.Copied
	if s.Progress != nil && s.state.Phase == migrate.PhaseDisks {
		s.Progress(model.MigrationProgress{Phase: string(migrate.PhaseDisks), TransferredBytes: seen.Copied, TotalBytes: total, RemainingBytes: seen.Left}, nil)
	}
	if s.state.Phase == migrate.PhaseDisks {
		identical := s.converge(soon, all)
		seen.Ready = seen.Ready && identical
	}
	return []migrate.Event{seen}
}

// converge makes the guest's writes wait for the target once every disk has been copied once. Earlier, they would queue
// behind the copy. It reports whether all disks are identical; the next call repeats what has failed.
func (s *source) converge(ctx context.Context, jobs []block.Job) (identical bool) {
	if s.firstPass == nil {
		s.firstPass = map[string]int64{}
		for _, d := range s.written {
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

// takes prepares the target for the disks that come.
func (r *target) takeDisks(ctx context.Context, host string) (err error) {
	r.answer.Sent = len(r.sent)
	if written := Written(r.disks); len(written) > 0 {
		r.answer.DisksPort, err = monitor{r.qemu.QMP()}.takeDisks(ctx, r.qemu, host, written, r.key)
	}
	return err
}

// sendIdle sends the disks that no process has open, and returns their ids at the target by those here.
func (s *source) sendIdle() (sent map[string]string, err error) {
	ctx, end := context.WithCancel(s.user)
	defer end()
	gone := s.qemu.QMP().Done()
	go func() {
		select {
		case <-gone: // the guest has ended, and starts when this is over
			end()
		case <-ctx.Done():
		}
	}()
	for _, d := range s.Disks {
		if !d.Idle {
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

// allocate makes the volumes for the disks that come, and notes those that are here.
func (r *target) allocate(ctx context.Context) (err error) {
	r.note.Volumes = r.sent
	if len(r.disks) == 0 {
		return nil
	}
	if r.Allocate == nil {
		return model.Errorf(model.ErrUnavailable, "node %s does not accept local disks", r.Node)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(r.aborted, cancel)()
	if r.note.Volumes, err = r.Allocate(ctx, r.id, r.disks, r.content); err == nil {
		maps.Copy(r.note.Volumes, r.sent)
	}
	return err
}

// moved is the guest's file as it is to be at the target.
func (c *committer) moved() []byte {
	if len(c.note.Volumes) == 0 {
		return c.conf.Value
	}
	return pveconf.RenameVolumes(c.conf.Value, c.note.Volumes)
}
