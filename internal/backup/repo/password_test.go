package repo

import (
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	kopia "github.com/kopia/kopia/repo"
	"github.com/kopia/kopia/repo/blob/filesystem"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/backup/repo/repotest"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

func TestAPasswordIsChangedDuringABackup(t *testing.T) {
	forEachBackend(t, (*testing.T).TempDir, func(t *testing.T, s *repotest.Server) {
		f := newFixture(t, s.Repository)
		earlier, image := filledImage(1, mib), filledImage(2, 2*mib)
		first := f.write(100, 0, earlier)
		changed := f.at
		changed.Password = "new"
		image.OnRead = func(int64, int) error {
			image.OnRead = nil
			testutil.Must(t, ChangePassword(t.Context(), f.at, changed.Password))
			// Another process of the node uses the new password, and inherits the cached index.
			var reads atomic.Int64
			set := defaults()
			set.wrap = func(b backend) backend { return indexCounter{b, &reads} }
			testutil.Must(t, testutil.Value(open(t.Context(), changed, set))(t).Close())
			equal(t, "reads of the index", reads.Load(), int64(0))
			f.clockOffset.Add(int64(time.Hour)) // kopia reads the format again
			return nil
		}
		second := f.write(101, 0, image)

		testutil.WantErrorWith(t, CheckPassword(t.Context(), f.at), backup.ErrPassword, "wrong password")
		testutil.WantErrorWith(t, ChangePassword(t.Context(), f.at, "other"), backup.ErrPassword, "wrong password")
		testutil.WantErrorWith(t, ChangePassword(t.Context(), changed, ""), model.ErrInvalid, "requires a password")
		f.at.PendingPassword = changed.Password
		f = f.reopen()
		f.wantRestored(first, earlier)
		f.wantRestored(second, image)
		testutil.Must(t, f.verify(second))
	})
}

// The kopia program creates a second blob that the password encrypts.
func TestThePasswordOfARepositoryThatKopiaCreatedIsChanged(t *testing.T) {
	testutil.Slow(t, keyDerivation)
	ctx, at := t.Context(), repotest.Directory(t, "")
	testutil.Must(t, os.Mkdir(at.Path, 0o700))
	blobs := testutil.Value(filesystem.New(ctx, &filesystem.Options{Path: at.Path}, true))(t)
	testutil.Must(t, kopia.Initialize(ctx, blobs, &kopia.NewRepositoryOptions{}, at.Password))
	testutil.Must(t, ChangePassword(ctx, at, "new"))
	testutil.Must(t, kopia.Connect(ctx, filepath.Join(t.TempDir(), "config"), blobs, "new", nil))
}
