package limits

import (
	"cmp"
	"unicode/utf8"

	"sauh.dev/sauh/internal/core/model"
)

// The limits of single values, in characters. They apply to the API's parameters and to files that users write.
const (
	// MaxName bounds the name of a new object for which the Proxmox VE schema has no limit. Any user can create tokens,
	// and all users share the file that stores them.
	MaxName = 128
	// MaxComment bounds the comment of a user, a token, a group or a pool.
	MaxComment = 2048
	// MaxNotes bounds the description of a node or the cluster. It and the next two are those of Proxmox VE's API.
	MaxNotes = 64 << 10
	// MaxDescription bounds the description of a guest or a snapshot.
	MaxDescription = 8192
	// MaxSnapshotName bounds the name of a snapshot.
	MaxSnapshotName = 40
	// MaxTagLength keeps a tag displayable: every list of guests includes the tags.
	MaxTagLength = 128
)

// MaxTags bounds the tags of one guest, because every list of guests includes them.
const MaxTags = 256

// Size is the measure of one item in a file.
type Size struct {
	// Item identifies it within the file, as in "the comment of pool a".
	Item     string
	N, Limit int
	// Unit is a plural, such as "tokens".
	Unit string
	// Remedy is optional.
	Remedy string
}

// Length returns the Size of a text in characters.
func Length(item, text string, limit int) Size {
	return Size{item, utf8.RuneCountInString(text), limit, "characters", "shorten it"}
}

// CheckSizes refuses a change from old to next if an item exceeds its limit and has grown. Errors: model.ErrInvalid.
func CheckSizes(old, next []byte, measure func(file []byte) []Size) error {
	var before map[Size]int
	for _, s := range measure(next) {
		if s.N <= s.Limit {
			continue
		}
		if before == nil {
			before = map[Size]int{}
			for _, was := range measure(old) {
				before[Size{Item: was.Item, Unit: was.Unit}] = was.N
			}
		}
		if s.N > before[Size{Item: s.Item, Unit: s.Unit}] {
			return model.Errorf(model.ErrInvalid, "%s would have %d %s, over the limit of %d; %s",
				CutMiddle(s.Item, shownWordBytes), s.N, s.Unit, s.Limit, cmp.Or(s.Remedy, "remove some"))
		}
	}
	return nil
}
