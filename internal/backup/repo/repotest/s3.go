package repotest

import (
	"cmp"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/testutil"
)

// startTimeout is generous, because it only has to detect a hung server.
const startTimeout = 2 * time.Minute

// minioProgram is where scripts/setup.sh installs MinIO.
func minioProgram() string {
	cache, _ := os.UserCacheDir()
	return filepath.Join(cmp.Or(os.Getenv("SAUH_CACHE"), filepath.Join(cache, "sauh")), "minio/bin/minio")
}

// StartS3 starts MinIO with one bucket. It does not check for updates or report anything.
func StartS3(t testing.TB, o Options) *Server {
	t.Helper()
	if _, err := os.Stat(minioProgram()); err != nil {
		t.Skip("MinIO is not installed: run `sudo make test`")
	}
	free := listen(t, net.JoinHostPort(o.host(), "0"))
	at := &backup.S3{
		Endpoint: free.Addr().String(), Bucket: "backups", Prefix: "cluster",
		AccessKey: "sauh-test", SecretKey: rand.Text(), PlainHTTP: !o.TLS,
	}
	testutil.Must(t, free.Close())
	home, data := t.TempDir(), filepath.Join(cmp.Or(o.Dir, t.TempDir()), "minio")
	if o.TLS {
		at.RootCA = writeCertificate(t, home, o.host())
	}
	log := testutil.Value(os.Create(filepath.Join(home, "log")))(t)
	s := &Server{Repository: backup.Repository{Password: Password, Cache: t.TempDir(), S3: at}}
	var (
		stop    context.CancelFunc
		running sync.WaitGroup
	)
	s.Kill = func() {
		stop()
		running.Wait()
	}
	s.Start = func() {
		var ctx context.Context
		ctx, stop = context.WithCancel(context.Background())
		cmd := exec.CommandContext(ctx, minioProgram(), "server", "--quiet", "--certs-dir", home,
			"--address", at.Endpoint, data)
		cmd.Env = []string{
			"HOME=" + home, "MINIO_ROOT_USER=" + at.AccessKey, "MINIO_ROOT_PASSWORD=" + at.SecretKey,
			"MINIO_UPDATE=off", "MINIO_CALLHOME_ENABLE=off", "MINIO_BROWSER=off",
			"MINIO_CI_CD=on", // allows the root file system, and allocates less memory
		}
		cmd.Stdout, cmd.Stderr = log, log
		cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
		testutil.Must(t, cmd.Start())
		running.Go(func() { _ = cmd.Wait() }) // it is killed
		makeBucket(t, at)
	}
	t.Cleanup(func() {
		s.Kill()
		log.Close()
		if text, _ := os.ReadFile(log.Name()); t.Failed() {
			t.Logf("MinIO:\n%s", text)
		}
	})
	s.Start()
	return s
}

// makeBucket waits until the server has the bucket.
func makeBucket(t testing.TB, at *backup.S3) {
	t.Helper()
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(at.RootCA)
	transport := &http.Transport{DisableKeepAlives: true, TLSClientConfig: &tls.Config{RootCAs: roots}}
	client := testutil.Value(minio.New(at.Endpoint, &minio.Options{
		Creds: credentials.NewStaticV4(at.AccessKey, at.SecretKey, ""), Secure: !at.PlainHTTP, Transport: transport,
		MaxRetries: 1,
	}))(t)
	testutil.Must(t, testutil.Poll(50*time.Millisecond, startTimeout, func() error {
		err := client.MakeBucket(t.Context(), at.Bucket, minio.MakeBucketOptions{})
		if minio.ToErrorResponse(err).Code == minio.BucketAlreadyOwnedByYou {
			return nil
		}
		return err
	}))
}

// writeCertificate creates a self-signed certificate under the names that MinIO expects, and returns it.
func writeCertificate(t testing.TB, dir, host string) []byte {
	t.Helper()
	key := testutil.Value(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))(t)
	template := &x509.Certificate{
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(24 * time.Hour),
		IPAddresses: []net.IP{net.ParseIP(host)},
	}
	der := testutil.Value(x509.CreateCertificate(rand.Reader, template, template, key.Public(), key))(t)
	certificate := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
	private := &pem.Block{Type: "PRIVATE KEY", Bytes: testutil.Value(x509.MarshalPKCS8PrivateKey(key))(t)}
	testutil.Must(t, os.WriteFile(filepath.Join(dir, "public.crt"), certificate, 0o600))
	testutil.Must(t, os.WriteFile(filepath.Join(dir, "private.key"), pem.EncodeToMemory(private), 0o600))
	return certificate
}
