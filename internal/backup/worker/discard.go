package worker

import (
	"errors"
	"fmt"
	"time"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/storage/nbd"
)

const (
	// discardUnit is a multiple of every cluster size that QEMU uses for a scratch image.
	discardUnit = 4 << 20
	// A round of at most maxDiscards requests follows a read after discardInterval. The cost of discarding therefore
	// grows with the duration of a backup, and not with the size of its disks.
	discardInterval = 250 * time.Millisecond
	maxDiscards     = 32
)

// discarder tells QEMU which parts of a running guest's disks the backup has finished reading. QEMU then frees them in
// the scratch (fleecing) images, and no longer copies them when the guest overwrites them. Targets read their disks one
// after another and in ascending order. It is not safe for concurrent use.
type discarder struct {
	disks []*cursor
	last  time.Time
}

// cursor is the position of a backup in one disk. A nil cursor discards nothing.
type cursor struct {
	discarder *discarder
	conn      *nbd.Conn
	// Everything below the offset discardable may be discarded, and everything below discarded has been.
	discardable, discarded int64
}

func (d *discarder) add(conn *nbd.Conn) *cursor {
	c := &cursor{discarder: d, conn: conn}
	d.disks = append(d.disks, c)
	return c
}

// checkNotDiscarded must precede each request at offset. QEMU also refuses a request for a discarded range, but with an
// error that does not say why.
func (c *cursor) checkNotDiscarded(offset int64) error {
	if c != nil && offset < c.discarded {
		return fmt.Errorf("offset %d: %w", offset, backup.ErrDiscarded)
	}
	return nil
}

// advance must precede each read at offset. It calls checkNotDiscarded, and makes the range before offset discardable.
func (c *cursor) advance(offset int64) error {
	if err := c.checkNotDiscarded(offset); err != nil || c == nil {
		return err
	}
	c.discardable = offset - offset%discardUnit
	return c.discarder.discard()
}

// finish makes the rest of the disk discardable, except for its last unit, which the agent (Sauh's per-node service)
// reads to check that the point-in-time view is still valid.
func (c *cursor) finish() {
	if c != nil {
		c.discardable = max(0, c.conn.Size()-1) / discardUnit * discardUnit
	}
}

func (d *discarder) discard() error {
	if time.Since(d.last) < discardInterval {
		return nil
	}
	requests := 0
	for _, c := range d.disks {
		for ; c.discarded < c.discardable && requests < maxDiscards; requests++ {
			offset, length := c.discarded, min(c.discardable-c.discarded, nbd.MaxTrim)
			c.discarded += length
			// A refusal only means that the scratch image's storage has not freed the range.
			if err := c.conn.Trim(offset, length); err != nil && !errors.As(err, new(*nbd.Error)) {
				return err
			}
			d.last = time.Now()
		}
	}
	return nil
}
