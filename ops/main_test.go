package ops_test

import "flag"

var update = flag.Bool("update", false, "write the golden files that testdata lacks")
