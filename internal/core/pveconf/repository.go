package pveconf

import (
	"cmp"
	"encoding/base64"
	"net/netip"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

const (
	// TypeKopia is the storage type of backup repositories.
	TypeKopia = "kopia"
	// ContentBackup is the content type of backups.
	ContentBackup = "backup"
)

// The backends of a repository.
const (
	BackendDir  = "dir"
	BackendS3   = "s3"
	BackendSFTP = "sftp"
)

// Repository is the location of a kopia storage, without its secrets. The directory of BackendDir is Storage.Path.
type Repository struct {
	Backend string

	Endpoint, Bucket, Prefix, Region, AccessKey string
	PlainHTTP                                   bool
	// RootCA is PEM text. storage.cfg has it in base64, because a value is one line.
	RootCA string

	Server, User, RemotePath, HostKey string
	Port                              int
}

// backendKeys are the options that only some backends have.
func backendKeys() map[string][]string {
	return map[string][]string{
		BackendDir:  {"path", "is_mountpoint", "create-base-path"},
		BackendS3:   {"endpoint", "bucket", "prefix", "region", "access-key", "tls", "ca-cert"},
		BackendSFTP: {"path", "server", "port", "username", "host-key"},
	}
}

func repositoryKeys() []string {
	of := backendKeys()
	return slices.Concat([]string{"backend", "shared", "prune-backups", "max-protected-backups"},
		of[BackendDir], of[BackendS3], of[BackendSFTP][1:])
}

var (
	hostName   = regexp.MustCompile(`^[a-zA-Z0-9]([a-zA-Z0-9._-]*[a-zA-Z0-9])?$`)
	bucketName = regexp.MustCompile(`^[a-zA-Z0-9][a-zA-Z0-9._-]{1,61}[a-zA-Z0-9]$`)
)

func isHost(s string) bool {
	_, err := netip.ParseAddr(s)
	return err == nil || hostName.MatchString(s)
}

// isEndpoint accepts a host with an optional port. An IPv6 address needs brackets and a port.
func isEndpoint(s string) bool {
	if _, err := netip.ParseAddrPort(s); err == nil {
		return true
	}
	host, port, hasPort := strings.Cut(s, ":")
	_, err := strconv.ParseUint(port, 10, 16)
	return hostName.MatchString(host) && (!hasPort || err == nil)
}

func (st *Storage) readRepository() error {
	s := st.Section
	backend, _ := s.Get("backend")
	backend = cmp.Or(backend, BackendDir)
	own, known := backendKeys()[backend]
	if !known {
		return s.invalid("backend", "invalid value %q; use dir, s3 or sftp", backend)
	}
	for _, o := range s.Options {
		for _, other := range []string{BackendDir, BackendS3, BackendSFTP} {
			if slices.Contains(backendKeys()[other], o.Key) && !slices.Contains(own, o.Key) {
				return s.invalid(o.Key, "backend %s has no option %s; omit it, or use backend %s",
					backend, o.Key, other)
			}
		}
	}
	if slices.ContainsFunc(s.list("content"), func(c string) bool { return c != ContentBackup && c != "none" }) {
		return s.invalid("content", "a kopia storage holds only backups; use backup")
	}
	st.Repository.Backend = backend
	if backend == BackendDir {
		return st.readDir()
	}
	var err error
	if st.Shared, err = s.boolean("shared", true); err != nil || !st.Shared {
		return s.invalid("shared", "a repository on backend %s is always shared; omit this option", backend)
	}
	if backend == BackendS3 {
		return st.readS3()
	}
	return st.readSFTP()
}

func (st *Storage) readS3() error {
	s, r := st.Section, &st.Repository
	r.Endpoint, _ = s.Get("endpoint")
	r.Bucket, _ = s.Get("bucket")
	r.Prefix, _ = s.Get("prefix")
	r.Region, _ = s.Get("region")
	r.AccessKey, _ = s.Get("access-key")
	if !isEndpoint(r.Endpoint) {
		return s.invalid("endpoint", "storage %s requires a host and an optional port without https://, such as "+
			"s3.example.com:9000", st.ID)
	}
	if !bucketName.MatchString(r.Bucket) {
		return s.invalid("bucket", "storage %s requires the name of an existing bucket, such as backups; "+
			"a directory in the bucket goes into prefix", st.ID)
	}
	if r.AccessKey == "" {
		return s.invalid("access-key", "storage %s requires the ID of an access key", st.ID)
	}
	tls, err := s.boolean("tls", true)
	if err != nil {
		return err
	}
	encoded, _ := s.Get("ca-cert")
	text, err := base64.StdEncoding.DecodeString(encoded)
	switch {
	case err != nil || encoded != "" && !strings.Contains(string(text), "-----BEGIN CERTIFICATE-----"):
		return s.invalid("ca-cert", "not a certificate; use PEM format, which storage.cfg has encoded in base64")
	case encoded != "" && !tls:
		return s.invalid("ca-cert", "a certificate has no effect without TLS; remove it, or set tls to 1")
	}
	r.PlainHTTP, r.RootCA = !tls, string(text)
	return nil
}

func (st *Storage) readSFTP() error {
	s, r := st.Section, &st.Repository
	r.Server, _ = s.Get("server")
	r.User, _ = s.Get("username")
	r.RemotePath, _ = s.Get("path")
	r.HostKey, _ = s.Get("host-key")
	text, _ := s.Get("port")
	port, err := strconv.ParseUint(cmp.Or(text, "22"), 10, 16)
	switch {
	case !isHost(r.Server):
		return s.invalid("server", "storage %s requires the host name or address of its server", st.ID)
	case err != nil || port == 0:
		return s.invalid("port", "invalid value %q; use a number from 1 to 65535", text)
	case r.User == "":
		return s.invalid("username", "storage %s requires the name of a user on its server", st.ID)
	case !path.IsAbs(r.RemotePath):
		return s.invalid("path", "storage %s requires an absolute path on its server, such as /srv/backups", st.ID)
	}
	r.Port, r.RemotePath = int(port), path.Clean(r.RemotePath)
	return nil
}

// MaxProtectedBackups returns how many protected backups a guest may have, or -1 for any number. set is false if the
// section has no valid limit.
func (st Storage) MaxProtectedBackups() (limit int, set bool) {
	text, _ := st.Section.Get("max-protected-backups")
	limit, err := strconv.Atoi(text)
	return limit, err == nil && limit >= -1
}
