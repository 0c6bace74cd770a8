package dirty

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"sync"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
)

// Views manages the views of a volume that the kernel writes. Their names say who has created them, so that they are
// found again after a crash: GUEST-RUN-TRACK-RANDOM. A track is a series of views, of which the last one is retained.
type Views struct {
	Driver storage.Viewer
	Volume string
	Guest  model.VMID
	// Run identifies the guest's current run, in lowercase letters and digits. Changes are known only within one.
	Run string
}

func (v Views) runPrefix() string { return v.Guest.String() + "-" + v.Run + "-" }

func (v Views) trackPrefix(track string) string {
	return fmt.Sprintf("%s%.4x-", v.runPrefix(), sha256.Sum256([]byte(track)))
}

// NewName returns a name for the next view of a track.
func (v Views) NewName(track string) string {
	return v.trackPrefix(track) + strings.ToLower(rand.Text())
}

// Changes compares an attached view with the retained one of its track. base is "" if there is none.
func (v Views) Changes(ctx context.Context, track, name string) (base string, changes []storage.Change, err error) {
	all, err := v.Driver.Views(ctx, v.Volume)
	for _, view := range all {
		if view.Retained && strings.HasPrefix(view.Name, v.trackPrefix(track)) {
			base = view.Name
		}
	}
	if err != nil || base == "" {
		return "", nil, err
	}
	if changes, err = v.Driver.ViewChanges(ctx, v.Volume, base, name); err != nil {
		return "", nil, err
	}
	return base, changes, nil
}

// Retain makes a view the only one of its track.
func (v Views) Retain(ctx context.Context, track, name string) error {
	if err := v.Driver.RetainView(ctx, v.Volume, name); err != nil {
		return err
	}
	return v.Delete(ctx, func(view storage.View) bool {
		return view.Name != name && strings.HasPrefix(view.Name, v.trackPrefix(track))
	})
}

// IsOfEarlierRun reports whether one of the guest's views is from another run.
func (v Views) IsOfEarlierRun(view storage.View) bool {
	return !strings.HasPrefix(view.Name, v.runPrefix())
}

// IsBackupBase reports whether a view is only retained for the next backup.
func (v Views) IsBackupBase(view storage.View) bool {
	return view.Retained && !strings.HasPrefix(view.Name, v.trackPrefix(migrationTrack))
}

// IsOfBackup reports whether a view was created for a backup that has not ended.
func (v Views) IsOfBackup(view storage.View) bool {
	return !view.Retained && !strings.HasPrefix(view.Name, v.trackPrefix(migrationTrack))
}

// Delete deletes those of the guest's views that match. A volume that is gone has none.
func (v Views) Delete(ctx context.Context, match func(storage.View) bool) error {
	all, err := v.Driver.Views(ctx, v.Volume)
	if errors.Is(err, storage.ErrNotFound) {
		return nil
	}
	for _, view := range all {
		if strings.HasPrefix(view.Name, v.Guest.String()+"-") && match(view) {
			err = errors.Join(err, v.Driver.DeleteView(ctx, v.Volume, view.Name))
		}
	}
	return err
}

// migrationTrack cannot be the name of a backup storage.
const migrationTrack = "/migration"

// ViewTracker is a [Tracker] for a volume that the kernel writes. Each pass sends a new view's changes since that of
// the previous pass.
type ViewTracker struct {
	// Open returns the views of the volume.
	Open func() (Views, error)

	mu sync.Mutex
	// sent is the view that the target has, or "".
	sent string
	copy imageCopy
}

// SendAll is [Tracker.SendAll].
func (t *ViewTracker) SendAll(ctx context.Context, w io.Writer) (int64, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.sent = ""
	return t.pass(ctx, w)
}

// SendChanges is [Tracker.SendChanges].
func (t *ViewTracker) SendChanges(ctx context.Context, w io.Writer) (int64, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.sent == "" {
		return 0, errChangesUnknown
	}
	return t.pass(ctx, w)
}

func (t *ViewTracker) pass(ctx context.Context, w io.Writer) (int64, error) {
	previous := t.sent
	t.sent = ""
	v, err := t.Open()
	if err != nil {
		return 0, err
	}
	name := v.NewName(migrationTrack)
	if err := v.Driver.CreateView(ctx, v.Volume, name); err != nil {
		return 0, err
	}
	read, err := t.sendView(ctx, v, previous, name, w)
	if err == nil {
		err = v.Retain(ctx, migrationTrack, name)
	}
	if err == nil {
		t.sent = name
	}
	return read, err
}

func (t *ViewTracker) sendView(ctx context.Context, v Views, previous, name string, w io.Writer) (int64, error) {
	view, err := v.Driver.AttachView(ctx, v.Volume, name)
	if err != nil {
		return 0, err
	}
	image, err := sys.OpenDisk(ctx, view.Path, os.O_RDONLY)
	if err != nil {
		return 0, err
	}
	defer image.Close()
	size, err := image.Seek(0, io.SeekEnd)
	changes := []storage.Change{{Length: size}}
	if err == nil && previous != "" {
		changes, err = v.Driver.ViewChanges(ctx, v.Volume, previous, name)
	}
	if err != nil {
		return 0, err
	}
	return t.copy.send(ctx, image, changes, w)
}

// End deletes the views of the migration, also those from before an agent restart. It is idempotent.
func (t *ViewTracker) End(ctx context.Context) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.sent = ""
	v, err := t.Open()
	if err != nil {
		return err
	}
	return v.Delete(ctx, func(view storage.View) bool {
		return strings.HasPrefix(view.Name, v.trackPrefix(migrationTrack))
	})
}
