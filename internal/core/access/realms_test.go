package access_test

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
)

const domains = "# who is where\nopenid: corp\n\tclient-id sauh\n\tissuer-url https://login.example.com\n\nldap: " +
	"old\n\tserver1 10.0.0.1\n"

func TestRealmsRoundTrip(t *testing.T) {
	r, err := access.ParseRealms([]byte(domains))
	if err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(domains, string(r.Print())); diff != "" {
		t.Error(diff)
	}
	corp, err := r.Realm("corp")
	if err != nil {
		t.Fatal(err)
	}
	corp.Options["default"] = "1"
	if err := r.Set(corp); err != nil {
		t.Fatal(err)
	}
	if err := r.Set(access.Realm{
		Name: "pve", Type: "pve", Options: map[string]string{"default": "1", "comment": "ours"},
	}); err != nil {
		t.Fatal(err)
	}
	if err := r.Remove("old"); err != nil {
		t.Fatal(err)
	}
	want := "# who is where\nopenid: corp\n\tclient-id sauh\n\tissuer-url https://login.example.com\n\npve: pve\n" +
		"\tcomment ours\n\tdefault 1\n"
	if diff := cmp.Diff(want, string(r.Print())); diff != "" {
		t.Error(diff)
	}
	if err := r.Set(access.Realm{
		Name: "x2", Type: "pve", Options: map[string]string{"comment": "a\nopenid: evil"},
	}); err == nil {
		t.Error("a comment injects a realm")
	}
}

func TestRealmSecretIsStoredInSeparateFile(t *testing.T) {
	files := map[string][]byte{}
	// written by an earlier version
	files[access.RealmsFile] = []byte(
		"openid: corp\n\tclient-id sauh\n\tclient-key hush\n\tissuer-url https://login.example.com\n",
	)
	b, err := access.ReadDatabase(files)
	if err != nil {
		t.Fatal(err)
	}
	key := func(want string) access.Realm {
		t.Helper()
		corp, err := b.Realms.Realm("corp")
		if err != nil || corp.Options["client-key"] != want {
			t.Errorf("the secret is %q, %v, want %q", corp.Options["client-key"], err, want)
		}
		return corp
	}
	written := func(domains, secrets string) {
		t.Helper()
		files := b.Print()
		if diff := cmp.Diff([]string{domains, secrets}, []string{
			string(files[access.RealmsFile]), string(files[access.ClientKeysFile]),
		}); diff != "" {
			t.Error(diff)
		}
		if b, err = access.ReadDatabase(files); err != nil {
			t.Fatal(err)
		}
	}
	key("hush")
	b.Realms.HideKeys()
	const public = "openid: corp\n\tclient-id sauh\n\tissuer-url https://login.example.com\n"
	written(public, "openid: corp\n\tclient-key hush\n")
	corp := key("hush")
	corp.Options["client-key"] = "new"
	if err := b.Realms.Set(corp); err != nil {
		t.Fatal(err)
	}
	written(public, "openid: corp\n\tclient-key new\n")
	corp = key("new")
	corp.Options["client-key"] = "a\nopenid: evil"
	if b.Realms.Set(corp) == nil {
		t.Error("a secret injects a realm")
	}
	delete(corp.Options, "client-key")
	if err := b.Realms.Set(corp); err != nil {
		t.Fatal(err)
	}
	written(public, "")
	key("")
	corp.Options["client-key"] = "last"
	if err := b.Realms.Set(corp); err != nil {
		t.Fatal(err)
	}
	if err := b.Realms.Remove("corp"); err != nil {
		t.Fatal(err)
	}
	written("", "")
}

func TestUserFromClaims(t *testing.T) {
	claims := map[string]any{
		"sub": "4711", "email": "joe@example.com", "preferred_username": "joe", "given_name": "Joe",
		"groups": []any{"ops", "a:b", 5},
	}
	for claim, want := range map[string]string{
		"": "4711@corp", "subject": "4711@corp", "username": "joe@corp", "email": "joe@example.com@corp",
		"given_name": "Joe@corp", "none": "", "groups": "",
	} {
		p, err := access.Realm{Name: "corp", Options: map[string]string{"username-claim": claim}}.UserFromClaims(claims)
		if (err == nil) != (want != "") || err == nil && p.ID != want {
			t.Errorf("%s: %q, %v", claim, p.ID, err)
		}
	}
	claims["email_verified"] = false
	if _, err := (access.Realm{
		Name: "corp", Options: map[string]string{"username-claim": "email"},
	}).UserFromClaims(claims); !errors.Is(err, model.ErrForbidden) {
		t.Errorf("an unverified email address: %v", err)
	}
	for _, evil := range []string{"root@pam:1:", "joe@corp!token", "a/b", "", "x\ny", strings.Repeat("x", 70)} {
		claims["sub"] = evil
		if p, err := (access.Realm{Name: "corp"}).UserFromClaims(claims); err == nil &&
			!strings.HasSuffix(p.ID, "@corp") {
			t.Errorf("%q is %+v", evil, p)
		}
	}
}

func TestProviderGroupsFollowRealmOptions(t *testing.T) {
	b, err := access.ReadDatabase(nil)
	if err != nil {
		t.Fatal(err)
	}
	for _, group := range []string{"ops", "staff"} {
		if err := b.AddGroup(group, ""); err != nil {
			t.Fatal(err)
		}
	}
	claims := map[string]any{"sub": "joe", "groups": []any{"ops", "new"}}
	for _, step := range []struct {
		options map[string]string
		want    string
	}{
		{map[string]string{"autocreate": "1"}, ""},
		{map[string]string{"groups-claim": "groups"}, ""}, // ops is a group of the cluster, not of the provider
		{map[string]string{"groups-claim": "groups", "groups-autocreate": "1"}, "new-corp,ops-corp"},
		{map[string]string{"groups-claim": "groups"}, "new-corp,ops-corp,staff"},
		{map[string]string{"groups-claim": "groups", "groups-overwrite": "1"}, "new-corp,ops-corp"},
		{map[string]string{"groups-claim": "nothing"}, "staff"}, // the user has left the provider's groups
		{map[string]string{"groups-claim": "nothing", "groups-overwrite": "1"}, ""},
	} {
		r := access.Realm{Name: "corp", Options: step.options}
		p, err := r.UserFromClaims(claims)
		if err == nil {
			err = b.ProvisionUser(r, p)
		}
		if got := strings.Join(b.GroupsOf("joe@corp"), ","); err != nil || got != step.want {
			t.Errorf("%v: %s, %v, want %s", step.options, got, err, step.want)
		}
		if step.want == "new-corp,ops-corp" {
			_ = b.Join("joe@corp", []string{"staff"}, true)
		}
	}
}

func TestUsersOfDeletedRealmCannotLogIn(t *testing.T) {
	b, err := access.ReadDatabase(map[string][]byte{
		access.UsersFile:  []byte("user:joe@corp:1:0::::::\ntoken:joe@corp!t1:0:0::\n"),
		access.RealmsFile: []byte(domains),
	})
	if err != nil {
		t.Fatal(err)
	}
	for _, id := range []string{"joe@corp", "joe@corp!t1", access.Root} {
		if err := b.MayLogIn(id, noon); err != nil {
			t.Errorf("%s: %v", id, err)
		}
	}
	if err := b.Realms.Remove("corp"); err != nil {
		t.Fatal(err)
	}
	if b.MayLogIn("joe@corp", noon) == nil || b.MayLogIn("joe@corp!t1", noon) == nil {
		t.Error("a user can log in after the realm was deleted")
	}
}

func TestOpenIDStateIsBoundToRedirectURLAndExpires(t *testing.T) {
	k := access.Keys{}.Rotate(noon, secret(1))
	l := k.BeginOpenID("corp", "https://n1/", "random", noon)
	if got, err := k.Rotate(noon, secret(2)).ContinueOpenID(l.State, "https://n1/",
		noon.Add(access.OpenIDLifetime-time.Second)); err != nil || got != l {
		t.Errorf("after a key rotation: %+v, %v", got, err)
	}
	if len(l.Verifier) != 43 || l.Verifier == l.Nonce {
		t.Errorf("the verifier %q is not a valid PKCE verifier", l.Verifier)
	}
	for _, wrong := range []struct {
		state, back string
		later       int
	}{
		{l.State, "https://evil/", 0},
		{l.State, "https://n1/", 600},
		{strings.Replace(l.State, "corp", "pve1", 1), "https://n1/", 0},
		{"", "https://n1/", 0},
	} {
		if _, err := k.ContinueOpenID(wrong.state, wrong.back,
			noon.Add(time.Duration(wrong.later)*time.Second)); !errors.Is(err, access.ErrTicket) {
			t.Errorf("%+v is accepted: %v", wrong, err)
		}
	}
}
