package access_test

import (
	"encoding/json"
	"fmt"
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/testutil"
)

func TestLogoutFloodStaysRevokedInBoundedRecord(t *testing.T) {
	for name, c := range map[string]struct{ users, logouts int }{
		"one user": {1, 1000}, "some users": {100, 60}, "many users": {5000, 1},
	} {
		t.Run(name, func(t *testing.T) {
			var r access.Revocations
			bystander := r.Begin("ada@pve", "a", noon)
			var ended []access.Session
			largest := 0
			for i := range c.users * c.logouts {
				s := r.Begin(fmt.Sprintf("user%d@corp", i%c.users), fmt.Sprintf("%012d", i), noon)
				if r.Check(s, noon) != nil {
					t.Fatalf("session %d has ended at its login", i)
				}
				r.LogOut(s, noon)
				if ended = append(ended, s); i%500 == 499 {
					largest = max(largest, len(testutil.Value(json.Marshal(r))(t)))
				}
			}
			if limit := min(c.users*2<<10, 320<<10); largest > limit {
				t.Errorf("the record has %d bytes, want at most %d", largest, limit)
			}
			db := testutil.Value(access.ReadDatabase(nil))(t)
			last := noon.Add(access.SessionLifetime - time.Second)
			r.Prune(db, last)
			for _, s := range ended {
				if r.Check(s, last) == nil {
					t.Fatalf("%v is valid again", s)
				}
			}
			if r.Check(bystander, last) != nil || r.Check(bystander, last.Add(time.Second)) == nil {
				t.Error("a session in another realm does not last for exactly its lifetime")
			}
			if r.Prune(db, noon.Add(access.SessionLifetime+time.Hour)); len(r.Users) > 0 {
				t.Errorf("%d users remain after all their sessions have expired", len(r.Users))
			}
		})
	}
}

func TestARevocationDoesNotDependOnTheClocksOfNodes(t *testing.T) {
	var r access.Revocations
	r.EndUser("ada@pve", noon.Add(time.Minute))
	s := r.Begin("ada@pve", "a", noon)
	if r.Check(s, noon) != nil {
		t.Error("a login on a node whose clock is behind has ended")
	}
	if r.EndUser("ada@pve", noon.Add(-time.Minute)); r.Check(s, noon) == nil {
		t.Error("a revocation on a node whose clock is behind has no effect")
	}
}

func TestDirectoryAccountChangeRevokesSessionsOnce(t *testing.T) {
	var r access.Revocations
	for i, step := range []struct {
		account access.DirectoryAccount
		ends    bool
	}{
		{access.DirectoryAccount{PasswordChanged: noon.Add(-access.SessionLifetime).Unix()}, false},
		{access.DirectoryAccount{PasswordChanged: noon.Unix()}, true},
		{access.DirectoryAccount{PasswordChanged: noon.Unix() - 1}, false},
		{access.DirectoryAccount{Disabled: true}, true},
		{access.DirectoryAccount{Disabled: true}, false},
		{access.DirectoryAccount{PasswordChanged: noon.Unix()}, false},
	} {
		s := r.Begin("ada@corp", "a", noon)
		r.SetAccount("ada@corp", step.account, noon)
		if ended := r.Check(s, noon) != nil; ended != step.ends || r.Disabled("ada@corp!ci") != step.account.Disabled {
			t.Errorf("step %d: the session has ended: %v; the token is blocked: %v",
				i, ended, r.Disabled("ada@corp!ci"))
		}
	}
}
