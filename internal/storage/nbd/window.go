package nbd

import "cmp"

// Window is a range of a disk that is copied to its replica while the guest writes. It records the sectors that the
// guest writes, and never copies those: the replica gets them from the guest, and a local read may have missed them.
//
// The caller first opens the window, then waits for the writes that QEMU has in flight, and only then reads the disk.
type Window struct {
	link           *link
	offset, length int64
	written        []uint64 // a bit for each sector
}

// Window replaces the disk's window. offset and length are multiples of 512.
func (m *Mirror) Window(disk string, offset, length int64) *Window {
	w := &Window{m.links[disk], offset, length, make([]uint64, length/sector/64+1)}
	m.relay.mu.Lock()
	defer m.relay.mu.Unlock()
	w.link.window = w
	return w
}

// Close stops the recording.
func (w *Window) Close() {
	w.link.mirror.relay.mu.Lock()
	defer w.link.mirror.relay.mu.Unlock()
	w.link.window = nil
}

func (w *Window) markWritten(q *request) {
	if w == nil {
		return
	}
	for at := max(q.offset, w.offset); at < min(q.offset+q.length, w.offset+w.length); at += sector {
		n := (at - w.offset) / sector
		w.written[n/64] |= 1 << (n % 64)
	}
}

// unwrittenLocked returns the parts of a range that the guest has not written.
func (w *Window) unwrittenLocked(offset, length int64) (parts []Extent) {
	for at := offset; at < offset+length; at += sector {
		n, last := (at-w.offset)/sector, len(parts)-1
		switch {
		case w.written[n/64]&(1<<(n%64)) != 0:
		case last >= 0 && parts[last].Offset+parts[last].Length == at:
			parts[last].Length += sector
		default:
			parts = append(parts, Extent{Offset: at, Length: sector})
		}
	}
	return parts
}

// Written reports whether the guest has written to a range of the window.
func (w *Window) Written(offset, length int64) bool {
	w.link.mirror.relay.mu.Lock()
	defer w.link.mirror.relay.mu.Unlock()
	parts := w.unwrittenLocked(offset, length)
	return len(parts) != 1 || parts[0].Length != length
}

// Copy writes data, at most MaxRequest, to the replica. zero says that it is all zeroes. Meanwhile, the guest's writes
// to the same sectors wait, so that they reach the replica later.
func (w *Window) Copy(data []byte, offset int64, zero bool) error {
	if zero {
		return w.sendUnwritten(cmdWriteZeroes, nil, offset, int64(len(data)))
	}
	return w.sendUnwritten(cmdWrite, data, offset, int64(len(data)))
}

// Discard is like Copy, but discards a range of the replica. That need not change its content.
func (w *Window) Discard(offset, length int64) error {
	return w.sendUnwritten(cmdTrim, nil, offset, length)
}

func (w *Window) sendUnwritten(command uint16, data []byte, offset, length int64) (err error) {
	var parts []*request
	var sends []func([]byte)
	w.link.mirror.relay.mu.Lock()
	for _, e := range w.unwrittenLocked(offset, length) {
		q := &request{command: command, offset: e.Offset, length: e.Length}
		parts, sends = append(parts, q), append(sends, w.link.addInternalLocked(q))
	}
	w.link.mirror.relay.mu.Unlock()
	for i, q := range parts {
		if data == nil {
			sends[i](nil)
		} else {
			sends[i](data[q.offset-offset:][:q.length])
		}
	}
	for _, q := range parts {
		err = cmp.Or(err, <-q.done)
	}
	return err
}

// copyInFlight reports whether a copy to the sectors of a guest's request is in flight. l may be nil.
func (l *link) copyInFlight(q *request) bool {
	if l == nil || l.window == nil {
		return false
	}
	for _, p := range l.pending {
		if p.client == nil && p.command != cmdRead && p.offset < q.offset+q.length && q.offset < p.offset+p.length {
			return true
		}
	}
	return false
}
