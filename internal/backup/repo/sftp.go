package repo

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/pkg/sftp"
	"golang.org/x/crypto/ssh"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

func sftpAddress(at backup.SFTP) string {
	return net.JoinHostPort(at.Host, strconv.Itoa(cmp.Or(at.Port, 22)))
}

func newSFTP(at backup.SFTP, timeout time.Duration) (backend, error) {
	if at.Host == "" || at.User == "" || at.Path == "" {
		return nil, model.Invalidf("server", "an SFTP repository requires a server, a username and a path")
	}
	config, err := sshConfig(at)
	if err != nil {
		return nil, err
	}
	d := &sftpDialer{address: sftpAddress(at), config: config, timeout: timeout}
	return &files{root: path.Clean(at.Path), connect: d.connect, disconnect: d.close}, nil
}

func sshConfig(at backup.SFTP) (*ssh.ClientConfig, error) {
	hostKey, _, _, _, err := ssh.ParseAuthorizedKey([]byte(at.HostKey))
	if err != nil {
		return nil, model.Invalidf("host-key",
			"expected the server's public key, as in its /etc/ssh/ssh_host_ed25519_key.pub")
	}
	config := &ssh.ClientConfig{
		User:              at.User,
		HostKeyAlgorithms: []string{hostKey.Type()},
		HostKeyCallback: func(_ string, _ net.Addr, key ssh.PublicKey) error {
			if bytes.Equal(key.Marshal(), hostKey.Marshal()) {
				return nil
			}
			return permanentErrorf("the server's host key is %s, not the configured %s; if it was replaced, "+
				"update host-key",
				ssh.FingerprintSHA256(key), ssh.FingerprintSHA256(hostKey))
		},
	}
	if hostKey.Type() == ssh.KeyAlgoRSA {
		config.HostKeyAlgorithms = []string{ssh.KeyAlgoRSASHA512, ssh.KeyAlgoRSASHA256}
	}
	if at.PrivateKey != "" {
		signer, err := ssh.ParsePrivateKey([]byte(at.PrivateKey))
		if err != nil {
			return nil, model.Invalidf("ssh-key", "expected a private key without a passphrase: %v", err)
		}
		config.Auth = append(config.Auth, ssh.PublicKeys(signer))
	}
	if at.Password != "" {
		answer := func(_, _ string, questions []string, _ []bool) ([]string, error) {
			return slices.Repeat([]string{at.Password}, len(questions)), nil
		}
		config.Auth = append(config.Auth, ssh.Password(at.Password), ssh.KeyboardInteractive(answer))
	}
	if len(config.Auth) == 0 {
		return nil, model.Invalidf("ssh-key", "an SFTP repository requires ssh-key or ssh-password")
	}
	return config, nil
}

// sftpDialer keeps one session, and replaces it when it has ended.
type sftpDialer struct {
	address string
	config  *ssh.ClientConfig
	timeout time.Duration

	mu      sync.Mutex
	session *sftpSession
	closed  bool
}

func (d *sftpDialer) connect(ctx context.Context) (fileSystem, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.closed {
		return nil, net.ErrClosed
	}
	if d.session != nil {
		select {
		case <-d.session.ended:
		default:
			return d.session, nil
		}
	}
	conn, err := dial(ctx, d.address, d.timeout)
	if err != nil {
		return nil, err
	}
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	client, err := d.login(conn)
	if err != nil {
		conn.Close()
		return nil, err
	}
	session := &sftpSession{client: client, conn: conn, ended: make(chan struct{})}
	_, session.canSync = client.HasExtension("fsync@openssh.com")
	_, session.canReplace = client.HasExtension("posix-rename@openssh.com")
	go func() {
		_ = client.Wait() // the pending requests report the error
		conn.Close()
		close(session.ended)
	}()
	d.session = session
	return session, nil
}

func (d *sftpDialer) login(conn net.Conn) (*sftp.Client, error) {
	secure, channels, requests, err := ssh.NewClientConn(conn, d.address, d.config)
	var refused permanentError
	switch {
	case err == nil:
		return sftp.NewClient(ssh.NewClient(secure, channels, requests), sftp.UseConcurrentWrites(true))
	case errors.As(err, &refused):
		return nil, refused
	case errors.As(err, new(*ssh.AlgorithmNegotiationError)):
		return nil, permanentErrorf("%v; check that host-key is one of the server's keys", err)
	case strings.Contains(err.Error(), "unable to authenticate"):
		return nil, permanentErrorf("the server rejected the login of %s: check username, and ssh-key or ssh-password",
			d.config.User)
	}
	return nil, err
}

func (d *sftpDialer) close() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.closed = true
	if d.session != nil {
		d.session.conn.Close()
		<-d.session.ended
	}
}

// sftpSession is the file system of an SFTP server.
type sftpSession struct {
	client              *sftp.Client
	conn                net.Conn
	ended               chan struct{}
	canSync, canReplace bool
}

func sftpError(verb, name string, err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, fs.ErrPermission):
		return permanentErrorf("%s %s: permission denied; give the user write access to the path", verb, name)
	}
	return fmt.Errorf("%s %s: %w", verb, name, err)
}

// writeError recognizes a full file system, for which version 3 of the protocol has no status.
func (s *sftpSession) writeError(verb, name string, size int, err error) error {
	const noSpace, quotaExceeded = 14, 15 // of later versions
	const margin = 1 << 20
	var status *sftp.StatusError
	if !errors.As(err, &status) {
		return sftpError(verb, name, err)
	}
	space, spaceErr := s.client.StatVFS(path.Dir(name))
	full := spaceErr == nil && space.Bavail*space.Frsize < uint64(size+margin)
	if full || status.Code == noSpace || status.Code == quotaExceeded {
		return storage.ErrNoSpace
	}
	return fmt.Errorf("%s %s: %w (the file system may be read-only, or a quota exceeded)", verb, name, err)
}

func (s *sftpSession) open(name string) (readerAtCloser, error) {
	file, err := s.client.Open(name)
	return file, sftpError("open", name, err)
}

func (s *sftpSession) stat(name string) (fs.FileInfo, error) {
	info, err := s.client.Stat(name)
	return info, sftpError("stat", name, err)
}

func (s *sftpSession) readDir(name string) ([]fs.FileInfo, error) {
	entries, err := s.client.ReadDir(name)
	return entries, sftpError("list", name, err)
}

func (s *sftpSession) writeNew(ctx context.Context, name string, data []byte) error {
	file, err := s.client.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL)
	if err != nil {
		return s.writeError("create", name, len(data), err)
	}
	err = writePieces(ctx, file, data, func() error {
		if !s.canSync {
			return nil
		}
		return file.Sync()
	})
	return s.writeError("write", name, len(data), cmp.Or(err, file.Close()))
}

func (s *sftpSession) rename(from, to string, replace bool) error {
	if replace && s.canReplace {
		return s.writeError("rename", from, 0, s.client.PosixRename(from, to))
	}
	if replace && path.Base(to) == formatFile {
		return permanentError{model.Invalidf("new-password", "the server cannot replace a file atomically "+
			"(posix-rename@openssh.com), so changing the password could destroy the repository: create a new one")}
	}
	err := s.client.Rename(from, to)
	// Otherwise only the maintenance schedule is ever replaced, and a lost one merely delays the deletion of data.
	if err != nil && replace && s.client.Remove(to) == nil {
		err = s.client.Rename(from, to)
	}
	return s.writeError("rename", from, 0, err)
}

func (s *sftpSession) remove(name string) error {
	return sftpError("delete", name, s.client.Remove(name))
}

func (s *sftpSession) mkdir(name string) error {
	return s.writeError("create", name, 0, s.client.Mkdir(name))
}

// syncDir works with OpenSSH. Other servers may refuse to open or to sync a directory, which is not an error.
func (s *sftpSession) syncDir(name string) error {
	if !s.canSync {
		return nil
	}
	dir, err := s.client.Open(name)
	if err == nil {
		err = cmp.Or(dir.Sync(), dir.Close())
	}
	if errors.As(err, new(*sftp.StatusError)) || errors.Is(err, fs.ErrPermission) || errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return sftpError("sync", name, err)
}
