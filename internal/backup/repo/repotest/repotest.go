// Package repotest starts real servers for repositories: MinIO for S3, and OpenSSH for SFTP. `sudo make test`
// installs them, and a test is skipped without them.
//
// Only tests import it. Start reading with [StartS3] and [StartSFTP].
package repotest

import (
	"cmp"
	"net"
	"path/filepath"
	"testing"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/testutil"
)

// Password is the password of every repository of this package.
const Password = "correct horse battery staple"

// Options are the settings of a server.
type Options struct {
	// Host is the address to listen on. The default is 127.0.0.1.
	Host string
	// Dir is where the server keeps its data. The default is a temporary directory.
	Dir string
	// TLS makes an S3 server use HTTPS, with the certificate in backup.S3.RootCA.
	TLS bool
}

// Server is a running server, which stops when its test ends.
type Server struct {
	// Repository is an empty location on the server, with a password and a cache.
	Repository backup.Repository
	// Kill ends the server and its connections at once. It may be called from any goroutine, and again.
	Kill func()
	// Start starts a killed server again, with the same address and data.
	Start func()
}

// Directory returns an empty location in dir, or in a temporary directory if dir is "".
func Directory(t testing.TB, dir string) backup.Repository {
	t.Helper()
	path := filepath.Join(cmp.Or(dir, t.TempDir()), "repository")
	return backup.Repository{Password: Password, Cache: t.TempDir(), Path: path}
}

func listen(t testing.TB, address string) *net.TCPListener {
	t.Helper()
	return testutil.Value(new(net.ListenConfig).Listen(t.Context(), "tcp", address))(t).(*net.TCPListener)
}

func (o Options) host() string { return cmp.Or(o.Host, "127.0.0.1") }
