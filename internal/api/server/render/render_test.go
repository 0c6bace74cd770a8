package render

import "testing"

func TestTheRepoIDIsHexadecimal(t *testing.T) {
	for commit, want := range map[string]string{
		"0123456789ab": "0123456789ab", "0123456789ab-dirty": "0123456789ab", "unknown": "00000000",
	} {
		if got := RepoID(commit); got != want {
			t.Errorf("%s: got %s, want %s", commit, got, want)
		}
	}
}
