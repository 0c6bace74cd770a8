package repo

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/backup/repo/repotest"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

func openError(t *testing.T, at backup.Repository) error {
	target, err := open(t.Context(), at, testSettings(new(atomic.Int64)))
	if err == nil {
		target.Close()
	}
	return err
}

func TestAWrongPasswordChangesNothing(t *testing.T) {
	f := newDirectoryFixture(t)
	f.write(100, 0, filledImage(1, mib))
	before := describeDir(t, f.at.Path)
	wrong := f.at
	wrong.Password = "wrong"
	testutil.WantErrorWith(t, openError(t, wrong), backup.ErrPassword, "wrong password")
	testutil.WantErrorWith(t, Init(t.Context(), wrong), backup.ErrPassword, "wrong password")
	testutil.Must(t, Init(t.Context(), f.at))
	equal(t, "files", describeDir(t, f.at.Path), before)
}

func TestOpenCreatesNothing(t *testing.T) {
	dir := t.TempDir()
	at := repotest.Directory(t, dir)
	for _, at.Path = range []string{at.Path, dir} {
		testutil.WantErrorWith(t, openError(t, at), model.ErrUnavailable, "mounted")
		equal(t, "files", describeDir(t, dir), map[string]string{})
	}
}

func TestInitRefusesADirectoryWithOtherFiles(t *testing.T) {
	testutil.Slow(t, keyDerivation)
	at := repotest.Directory(t, "")
	testutil.Must(t, os.MkdirAll(filepath.Join(at.Path, "lost+found"), 0o700))
	testutil.Must(t, os.Mkdir(filepath.Join(at.Path, "images"), 0o700))
	before := describeDir(t, at.Path)
	testutil.WantErrorWith(t, Init(t.Context(), at), model.ErrExists, `"images"`)
	equal(t, "files", describeDir(t, at.Path), before)
	testutil.Must(t, os.Remove(filepath.Join(at.Path, "images")))
	testutil.Must(t, Init(t.Context(), at))
}

func TestOnlyOneOfConcurrentInitsCreatesTheRepository(t *testing.T) {
	forEachBackend(t, (*testing.T).TempDir, func(t *testing.T, s *repotest.Server) {
		var wg sync.WaitGroup
		errs := make([]error, 3)
		with := func(i int) backup.Repository {
			at := s.Repository
			at.Password = fmt.Sprint("password", i)
			return at
		}
		for i := range errs {
			wg.Go(func() { errs[i] = Init(t.Context(), with(i)) })
		}
		wg.Wait()
		created := 0
		for i, err := range errs {
			if err == nil {
				created++
				testutil.Must(t, openError(t, with(i)))
			} else if !errors.Is(err, backup.ErrPassword) {
				t.Error(err)
			}
		}
		equal(t, "successful calls", created, 1)
	})
}

func TestAnUnmountedRepositoryIsUnavailable(t *testing.T) {
	f := newDirectoryFixture(t)
	image := filledImage(1, 2*mib)
	first := f.write(100, 0, image)
	second := filledImage(2, 2*mib)
	second.OnRead = func(offset int64, _ int) error {
		if offset == 0 {
			return nil
		}
		return errors.Join(os.Rename(f.at.Path, f.at.Path+".away"), os.Mkdir(f.at.Path, 0o700))
	}
	_, writeErr := f.Write(t.Context(), source(100, 1, second), backup.WriteOptions{})
	_, listErr := f.List(t.Context())
	for _, err := range []error{writeErr, listErr, f.verify(first), f.Maintain(t.Context())} {
		testutil.WantErrorWith(t, err, model.ErrUnavailable, "mounted")
	}
	testutil.Must(t, os.Remove(f.at.Path)) // which fails unless it is empty
	testutil.Must(t, os.Rename(f.at.Path+".away", f.at.Path))
	f.wantListed(first)
	f.wantRestored(first, image)
}

func TestTheCacheMayBeDeletedOrDamaged(t *testing.T) {
	f := newDirectoryFixture(t)
	image := filledImage(1, 2*mib)
	image.OnRead = func(int64, int) error { return os.RemoveAll(f.at.Cache) }
	first := f.write(100, 0, image)
	testutil.Must(t, os.RemoveAll(f.at.Cache))
	f.wantRestored(first, image)
	testutil.Must(t, openError(t, f.at))
	for name := range describeDir(t, f.at.Cache) {
		if name = filepath.Join(f.at.Cache, name); strings.HasSuffix(name, ".sndx") {
			testutil.Must(t, os.Remove(name)) // f has it mapped
			testutil.Must(t, os.WriteFile(name, []byte("garbage"), 0o600))
		}
	}
	f.target = testutil.Value(open(t.Context(), f.at, defaults()))(t)
	defer f.Close()
	f.wantRestored(first, image)
}

func TestAnUnresponsiveServerIsUnavailable(t *testing.T) {
	unresponsive := testutil.Value(net.Listen("tcp", "127.0.0.1:0"))(t)
	defer unresponsive.Close()
	private, public := repotest.NewKey(t)
	set := defaults()
	set.timeout, set.retryDelay = 20*time.Millisecond, time.Millisecond
	for _, at := range []backup.Repository{
		{S3: &backup.S3{Endpoint: unresponsive.Addr().String(), Bucket: "bucket", AccessKey: "a", SecretKey: "s"}},
		{SFTP: &backup.SFTP{
			Host: "127.0.0.1", Port: unresponsive.Addr().(*net.TCPAddr).Port, User: "u", Path: "/p",
			PrivateKey: private, HostKey: public,
		}},
	} {
		at.Password, at.Cache = repotest.Password, t.TempDir()
		_, err := open(t.Context(), at, set)
		testutil.WantErrorWith(t, err, model.ErrUnavailable, "check the target")
	}
}

func TestAHungFileSystemTimesOut(t *testing.T) {
	f := &files{timeout: time.Millisecond, connect: func(context.Context) (fileSystem, error) {
		<-t.Context().Done()
		return nil, net.ErrClosed
	}}
	if _, err := f.list(t.Context(), ""); err == nil || !strings.Contains(err.Error(), "no response") {
		t.Errorf("got error %v, want a timeout", err)
	}
}

func TestSFTPAndS3ErrorsNameTheWrongSetting(t *testing.T) {
	testutil.Slow(t, "starts SSH and S3 servers")
	otherKey, otherPublic := repotest.NewKey(t)
	t.Run("sftp", func(t *testing.T) {
		at := repotest.StartSFTP(t, repotest.Options{}).Repository
		good := *at.SFTP
		for want, change := range map[string]func(){
			"update host-key":           func() { at.SFTP.HostKey = otherPublic },
			"expected the server's":     func() { at.SFTP.HostKey = "" },
			"rejected the login":        func() { at.SFTP.PrivateKey = otherKey },
			"without a passphrase":      func() { at.SFTP.PrivateKey = "key" },
			"requires ssh-key or ssh-p": func() { at.SFTP.PrivateKey = "" },
		} {
			at.SFTP = new(good)
			change()
			wantText(t, Init(t.Context(), at), want)
		}
	})
	t.Run("s3", func(t *testing.T) {
		at := repotest.StartS3(t, repotest.Options{TLS: true}).Repository
		good := *at.S3
		for want, change := range map[string]func(){
			"access denied":           func() { at.S3.SecretKey = "wrong" },
			"requires a bucket":       func() { at.S3.AccessKey = "" },
			"bucket missing does not": func() { at.S3.Bucket = "missing" },
			"set ca-cert":             func() { at.S3.RootCA = nil },
			"PEM":                     func() { at.S3.RootCA = []byte("text") },
			"region and tls":          func() { at.S3.PlainHTTP = true },
		} {
			at.S3 = new(good)
			change()
			wantText(t, Init(t.Context(), at), want)
		}
	})
}

func wantText(t *testing.T, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Errorf("got error %v, want one with %q", err, text)
	}
}
