package nodeconfig_test

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"sauh.dev/sauh/internal/agent/cluster/nodeconfig"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/testutil/textvariants"
)

func loadText(t *testing.T, text string) (nodeconfig.Config, error) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "agent.json")
	testutil.Must(t, os.WriteFile(path, []byte(text), 0o600))
	return nodeconfig.LoadConfig(path)
}

func TestAgentJSONIsReadInAnyEncodingAndItsUnknownKeysAreListed(t *testing.T) {
	const text = "{\n \"Node\": \"n1\", \"mgmt\": \"10.0.0.1\",\n \"cluster\": \"10.0.1.1\", \"web-url\": \"x\"\n}\n"
	for name, variant := range textvariants.All(text) {
		c, err := loadText(t, variant)
		if err != nil || c.Node != "n1" || c.Cluster != "10.0.1.1" ||
			!slices.Equal(c.UnknownKeys, []string{"web-url"}) {
			t.Errorf("%s: got %+v, %v", name, c, err)
		}
	}
}

func TestTypographicQuotesInAgentJSONAreNamed(t *testing.T) {
	_, err := loadText(t, "{\n“node”: “n1”\n}\n")
	testutil.WantErrorWith(t, err, model.ErrInvalid, "line 2 contains the typographic quote")
}
