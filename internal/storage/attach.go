package storage

import (
	"context"
	"sync"
	"time"

	"sauh.dev/sauh/internal/core/model"
)

// AttachmentKind says how a node accesses a volume.
type AttachmentKind int

// The kinds of attachment. The zero value is not valid.
const (
	// KindFile is a regular file in a mounted file system.
	KindFile AttachmentKind = iota + 1
	// KindDevice is a block device.
	KindDevice
	// KindClient is an image on a server, which only QEMU's programs can open, with a built-in client.
	KindClient
	// KindDirectory is the root directory of a mounted [Subvolume].
	KindDirectory
)

// Attachment is a volume that is ready to be opened on this node.
type Attachment struct {
	Kind AttachmentKind
	// Path is an absolute path, or for KindClient a QEMU file name such as "rbd:pool/image".
	Path   string
	Format Format
}

// Attachments keeps Detach from taking a volume from a caller that has not opened it yet, and that the kernel therefore
// does not know about. A driver whose Detach releases something uses it. All drivers of a node share one. The zero
// value is ready to use.
type Attachments struct {
	detaching KeyedMutex

	mu   sync.Mutex
	uses map[string]volumeUse // by volume ID; guarded by mu
}

type volumeUse struct {
	holders  int
	released time.Time // when the last holder was done
}

// Hold waits for a running Detach of the volume, and makes further ones fail until release is called. release is
// idempotent. The only error is that of ctx.
func (a *Attachments) Hold(ctx context.Context, volid string) (release func(), err error) {
	done, err := a.detaching.Acquire(ctx, volid)
	if err != nil {
		return nil, err
	}
	defer done()
	a.addHolders(volid, 1)
	return sync.OnceFunc(func() { a.addHolders(volid, -1) }), nil
}

func (a *Attachments) addHolders(volid string, n int) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.uses == nil {
		a.uses = map[string]volumeUse{}
	}
	a.uses[volid] = volumeUse{holders: a.uses[volid].holders + n, released: time.Now()}
}

// Detach calls detach while Hold is blocked. It returns ErrInUse instead if the volume has been held at any time since
// idleSince.
func (a *Attachments) Detach(ctx context.Context, volid string, idleSince time.Time, detach func() error) error {
	done, err := a.detaching.Acquire(ctx, volid)
	if err != nil {
		return err
	}
	defer done()
	if !a.forgetIfIdle(volid, idleSince) {
		return model.Errorf(ErrInUse, "volume %s stays attached because it was used recently", volid)
	}
	return detach()
}

func (a *Attachments) forgetIfIdle(volid string, since time.Time) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	if use, known := a.uses[volid]; known && (use.holders > 0 || !use.released.Before(since)) {
		return false
	}
	delete(a.uses, volid)
	return true
}
