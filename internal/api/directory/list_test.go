package directory

import (
	"strings"
	"testing"

	"github.com/go-ldap/ldap/v3"
	"github.com/google/go-cmp/cmp"
)

// Samba sends all members at once, so the ranged retrieval of Windows servers is tested here.
func TestTheMembersOfALargeGroupAreReadInParts(t *testing.T) {
	part := func(name string, values ...string) *ldap.Entry {
		return ldap.NewEntry("cn=all", map[string][]string{"member": nil, name: values})
	}
	parts := map[string]*ldap.Entry{
		"member;range=2-*": part("member;range=2-3", "c", "d"), "member;range=4-*": part("member;range=4-*", "e"),
	}
	read := func(attribute string) (*ldap.Entry, error) { return parts[attribute], nil }
	got, err := allMembers(part("member;range=0-1", "a", "b"), read)
	if diff := cmp.Diff(strings.Fields("a b c d e"), got); diff != "" || err != nil {
		t.Error(diff, err)
	}
	for _, broken := range []*ldap.Entry{part("cn", "all"), part("member;range=4-1", "e")} {
		parts["member;range=4-*"] = broken
		if got, err := allMembers(part("member;range=0-1", "a", "b"), read); err == nil {
			t.Errorf("an incomplete list was accepted: %v", got)
		}
	}
}
