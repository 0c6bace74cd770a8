package access_test

import (
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/testutil"
)

// Rewriting tfa.cfg drops no user's second factor, and a TOTP URI keeps its meaning when it is printed.
func FuzzSecondFactors(f *testing.F) {
	const uri = "otpauth://totp/Sauh:a@pve?secret=GEZDGNBVGY3TQOJQ&digits=8&period=60&algorithm=sha256"
	f.Add(uri)
	f.Add(`{"a@pve": {"totp": [{"id": "1", "uri": "` + uri + `"}], "recovery": {"hashes": ["", "ab"]}}, "b@pve": null}`)
	f.Fuzz(func(t *testing.T, text string) {
		if totp, err := access.ParseTOTP(text); err == nil {
			if diff := cmp.Diff(totp, testutil.Value(access.ParseTOTP(totp.URI("Sauh", "a@pve")))(t)); diff != "" {
				t.Error(diff)
			}
		}
		factors, err := access.ParseFactors([]byte(text))
		if err != nil {
			return
		}
		printed := testutil.Value(access.ParseFactors([]byte(text)))(t).Print() // Print changes its receiver
		again := testutil.Value(access.ParseFactors(printed))(t)
		for user := range factors {
			_, want := factors.Challenge(user)
			if _, got := again.Challenge(user); got != want {
				t.Errorf("%q needs a second factor: got %v, want %v", user, got, want)
			}
			if factors.Verify(user, "", time.Unix(1e9, 0)) == nil {
				t.Errorf("%q logs in without a code", user)
			}
		}
	})
}
