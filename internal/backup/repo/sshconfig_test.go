package repo

import (
	"slices"
	"testing"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/testutil"
)

func TestAStoredDSAHostKeyStaysValid(t *testing.T) {
	config, err := sshConfig(backup.SFTP{HostKey: testutil.DSAPublicKey, Password: "secret"})
	testutil.Must(t, err)
	if !slices.Equal(config.HostKeyAlgorithms, []string{"ssh-dss"}) {
		t.Errorf("got the algorithms %q", config.HostKeyAlgorithms)
	}
}
