package pveconf_test

import (
	"strings"
	"testing"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/testutil"
)

func repositorySection(options string) []byte {
	return []byte("kopia: vault\n\t" + strings.ReplaceAll(options, ";", "\n\t") + "\n")
}

const (
	s3Options   = "backend s3;endpoint s3.example.com:9000;bucket backups;access-key id"
	sftpOptions = "backend sftp;server 2001:db8::1;username backup;path /srv/backups"
)

func TestRepositoriesAreReadAndWrittenUnchanged(t *testing.T) {
	for options, shared := range map[string]bool{
		"path /backups": false, "path /backups;shared 1;is_mountpoint yes": true,
		s3Options + ";tls 0": true, sftpOptions: true,
	} {
		text := repositorySection(options)
		all := testutil.Value(pveconf.ParseStorages(text))(t)
		if st := all[0]; st.Shared != shared || st.LateWrites || st.Content[0] != "backup" || st.Unsupported != "" {
			t.Errorf("%s: got %+v", options, st)
		}
		got := testutil.Value(pveconf.PrintStorages(all))(t)
		if strings.TrimSpace(string(got)) != strings.TrimSpace(string(text)) {
			t.Errorf("%s is written as %q", options, got)
		}
		if ignored := pveconf.IgnoredStorageSettings(text); len(ignored) > 0 {
			t.Errorf("%s: %v", options, ignored)
		}
	}
}

func TestInvalidRepositoriesAreRefused(t *testing.T) {
	for options, want := range map[string]string{
		"backend ftp":                    "use dir, s3 or sftp",
		"path backups":                   "absolute path",
		"path /b;bucket backups":         "use backend s3",
		"path /b;content images":         "holds only backups",
		"backend s3;endpoint https://s3": "without https://",
		"backend s3;endpoint s3":         "bucket",
		s3Options + ";shared 0":          "always shared",
		s3Options + ";ca-cert abcd":      "not a certificate",
		sftpOptions + ";port 0":          "1 to 65535",
		"backend sftp;server -oProxy=x":  "host name or address",
	} {
		_, err := pveconf.ParseStorages(repositorySection(options))
		testutil.WantErrorWith(t, err, model.ErrInvalid, want)
	}
}

func TestBackupsNeverShareADirectoryWithUploads(t *testing.T) {
	for dirs, want := range map[string]string{
		"backup=archives": "archives", "snippets=dump": "dump/dump", "backup=template/cache": "template/cache/dump",
	} {
		all := testutil.Value(pveconf.ParseStorages([]byte("dir: nas\n\tpath /nas\n\tcontent-dirs " + dirs + "\n")))(t)
		err := pveconf.CheckStorageValues(all[0].Section, []string{"content-dirs"})
		if got := all[0].Files.BackupDir; got != want || (err == nil) != (want == "archives") {
			t.Errorf("%s: got %q and %v, want %q", dirs, got, err, want)
		}
	}
}
