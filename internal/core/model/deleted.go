package model

import "strconv"

// DeletedKey is the store key that exists once a guest with this ID was deleted. IDs share keys, which bounds their
// number, so the key can also exist for an ID that was never used.
func DeletedKey(id VMID) string { return "deleted/" + strconv.Itoa(int(id%4096)) }
