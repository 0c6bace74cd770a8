package api

import "fmt"

// MaxHeadBytes bounds the URL and the headers of a request together. The longest ordinary ones have a console's ticket
// and some 2 KiB of cookies.
const MaxHeadBytes = 64 << 10

// HeadTooLarge is the message for a request that exceeds MaxHeadBytes.
func HeadTooLarge() string {
	return fmt.Sprintf("the URL and headers of a request are limited to %d KiB; shorten the names and values in them",
		MaxHeadBytes>>10)
}
