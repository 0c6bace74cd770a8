package openid_test

import (
	"strings"
	"testing"

	"sauh.dev/sauh/internal/api/openid"
	"sauh.dev/sauh/internal/core/access"
)

// Logins are tested in internal/api/server, against an in-process provider.

func TestUnreachableProviderIsNamedInError(t *testing.T) {
	r := access.Realm{
		Name: "corp", Type: access.OpenID,
		Options: map[string]string{"issuer-url": "http://127.0.0.1:1", "client-id": "sauh"},
	}
	_, err := openid.New().AuthURL(t.Context(), r, "https://n1:8006/", access.OpenIDLogin{})
	if err == nil || !strings.HasPrefix(err.Error(), "query the provider of realm 'corp' at http://127.0.0.1:1: ") {
		t.Error(err)
	}
}
