package packaging_test

import (
	"strings"
	"testing"

	"sauh.dev/sauh/internal/testutil/apttest"
)

func TestAReplacedKeyIsNotPublished(t *testing.T) {
	replaced, current := t.TempDir(), t.TempDir()
	apttest.NewPublisher(t).Publish(replaced)
	p := apttest.NewPublisher(t)
	p.Run("gpg", "--import", replaced+"/sauh.asc")
	p.Publish(current)
	keys := p.Run("gpg", "--with-colons", "--show-keys", current+"/sauh.asc")
	_, own, _ := strings.Cut(p.Run("gpg", "--with-colons", "--list-secret-keys"), "\nfpr:")
	own, _, _ = strings.Cut(own, "\n")
	if strings.Count(keys, "\nfpr:") != 1 || own == "" || !strings.Contains(keys, own) {
		t.Errorf("want only the key %s, got:\n%s", own, keys)
	}
}
