package docs

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/testserver"
)

const (
	modulePath = "github.com/rabbitladder/ladder"
	// No real release has these versions, so no cache or proxy does.
	version     = "v0.999.0"
	nextVersion = "v0.999.1"
)

// siblings are the published modules beside the root.
var siblings = []string{"cmd/ladder", "ladderotel", "ladderui", "ladderwatermill", "timer"}

// TestFaultLongInstall tries a release and then makes it, in a copy of the repository. It installs
// both with the variables that the script prints, and upgrades to a second trial.
func TestFaultLongInstall(t *testing.T) {
	testserver.Slow(t)
	clone, origin := releasable(t)
	commit, before := shell(t, clone, "git rev-parse HEAD"), stateOf(t, clone)

	proxy := t.TempDir()
	tried := shell(t, clone, `scripts/release "$@"`, version, proxy)
	require.Equal(t, before, stateOf(t, clone), "a trial changes nothing")

	made := shell(t, clone, `scripts/release "$@"`, version)
	assert.Empty(t, shell(t, clone, "git status --porcelain"))
	first, second, _ := strings.Cut(printed(t, made, "git push"), "\n")
	shell(t, clone, first)
	assert.Equal(t, version, shell(t, origin, "git tag"), "GitHub starts no workflow for a push of more than three tags")
	buildAtTag(t, origin) // the first push starts the workflow
	shell(t, clone, second)
	tags := []string{version}
	for _, module := range siblings {
		tags = append(tags, module+"/"+version)
	}
	assert.ElementsMatch(t, tags, strings.Fields(shell(t, origin, "git tag")))
	assert.Equal(t, commit, shell(t, origin, "git rev-parse "+version+"~"))
	assert.Contains(t, shell(t, origin, "git describe --tags --match 'v*' trunk"), version)
	changed := shell(t, origin, "git diff --name-only "+commit+" trunk")
	assert.Equal(t, "internal/test/compat/breaks\ninternal/test/compat/released", changed)
	assert.Regexp(t, `^(#.*\n?)+$`, shell(t, origin, "git show trunk:internal/test/compat/breaks"), "only comments stay")
	assert.Equal(t, commit, shell(t, origin, "git show trunk:internal/test/compat/released | tail -n 1"))
	refused(t, clone, "exists already", version)

	cache := filepath.Join(stableDir(t), "modules")
	fromProxy := install(t, printed(t, tried, "export"), cache)
	fromGit := install(t, strings.ReplaceAll(printed(t, made, "export"), clone, origin), cache)
	assert.Equal(t, fromProxy, fromGit, "the trial has the checksums of the release")

	shell(t, clone, `scripts/release "$@"`, nextVersion, proxy)
	upgrade(t, printed(t, tried, "export"), cache)
	assert.NoDirExists(t, filepath.Join(shell(t, clone, "go env GOMODCACHE"), modulePath+"@"+version))
}

// TestFaultInstallFromAClone follows the README and docs/install.md in a module beside a clone.
func TestFaultInstallFromAClone(t *testing.T) {
	testserver.Slow(t)
	commands := map[string]string{
		"delay":  printed(t, read(t, "README.md"), "go mod edit") + "\ngo mod tidy",
		"timers": installCommands(t, "From a clone"),
	}
	for example, install := range commands {
		parent := t.TempDir()
		shell(t, root, `ln -s "$PWD" "$1/ladder"; mkdir "$1/shop"; cp "examples/$2/main.go" "$1/shop"`, parent, example)
		shell(t, filepath.Join(parent, "shop"), `
			export GOPROXY="file://$(go env GOMODCACHE)/cache/download,$(go env GOPROXY)"
			go mod init shop
		`+install+"\ngo build .")
	}
}

// TestFaultLongInstallFromAGitURL follows docs/install.md with a mirror that has no release.
func TestFaultLongInstallFromAGitURL(t *testing.T) {
	testserver.Slow(t)
	mirror, _ := releasable(t)
	shell(t, mirror, "git branch main")
	t.Setenv("GIT_CONFIG_GLOBAL", filepath.Join(t.TempDir(), "gitconfig"))
	user, end := newService(t, "export GOMODCACHE=$(mktemp -d)", filepath.Join(stableDir(t), "modules"))
	defer end()

	user(`echo "$1" >main.go`, read(t, "examples/timers/main.go"))
	user(strings.Replace(installCommands(t, "From a git URL"), "GIT_URL", "file://"+mirror, 1) + "\ngo build .")
	assert.Contains(t, user("cat go.mod"), shell(t, mirror, "git rev-parse --short=12 main"))
}

// installCommands returns the commands in a section of docs/install.md.
func installCommands(t *testing.T, heading string) string {
	t.Helper()
	_, section, _ := strings.Cut(read(t, "docs/install.md"), "# "+heading+"\n")
	section, _, _ = strings.Cut(section, "\n#")
	commands := regexp.MustCompile(`(?m)^ {4}.*$`).FindAllString(section, -1)
	require.NotEmpty(t, commands, heading)
	return strings.Join(commands, "\n")
}

func TestFaultReleaseIsRefused(t *testing.T) {
	testserver.Slow(t)
	clone, _ := releasable(t)
	refused(t, clone, "is no version", "1.0")
	refused(t, clone, "usage", version, "")
	refused(t, clone, "has no section", "v0.998.0")
	shell(t, clone, "git tag timer/"+version)
	refused(t, clone, "exists already", version)
	refused(t, clone, "exists already", version, t.TempDir())
	shell(t, clone, "git tag --delete timer/"+version+"; echo 'not published yet' >>CHANGELOG.md")
	refused(t, clone, "commit or remove your changes", version)
	shell(t, clone, "git commit --all --message Change")
	refused(t, clone, "there is no release", version)
	shell(t, clone, "git checkout --detach HEAD~")
	refused(t, clone, "check out a branch", version)
}

// stableDir returns an empty directory that has the same path in each run, because the build cache
// knows dependencies by their path. If another run has that directory, it returns a random one.
func stableDir(t *testing.T) string {
	t.Helper()
	cache, err := os.UserCacheDir()
	dir := filepath.Join(cache, "ladder-install")
	if err != nil || os.Mkdir(dir, 0o700) != nil {
		return t.TempDir()
	}
	t.Cleanup(func() { assert.NoError(t, os.RemoveAll(dir)) })
	return dir
}

// releasable returns a new repository with the files of this checkout, and its empty origin. Its
// documents are ready for the release.
func releasable(t *testing.T) (clone, origin string) {
	t.Helper()
	clone, origin = t.TempDir(), t.TempDir()
	t.Setenv("TMPDIR", t.TempDir())
	t.Setenv("GIT_CONFIG_GLOBAL", os.DevNull)
	t.Setenv("GOGC", "400") // saves the compiler time
	t.Setenv("GIT_ALLOW_PROTOCOL", "file")
	// Dependencies come from the user's module cache if they are there.
	t.Setenv("GOPROXY", shell(t, root, `echo "file://$(go env GOMODCACHE)/cache/download,$(go env GOPROXY)"`))
	shell(t, origin, "git init --bare")
	shell(t, clone, `
		git init --initial-branch trunk
		git config user.name test
		git config user.email test@localhost
		git remote add origin "$1"
		git --work-tree "$2" add --all
		git checkout -- .
		git show :CHANGELOG.md | grep -v 'not published yet' >CHANGELOG.md
		echo "## [${3#v}]" >>CHANGELOG.md
		echo 'name ladder: Gone: removed' >>internal/test/compat/breaks
		git commit --all --message Prepare`, origin, shell(t, root, "pwd"), version)
	return clone, origin
}

// buildAtTag runs the go commands of the release's workflow in a checkout of the tag. No proxy has
// the modules that the root requires there.
func buildAtTag(t *testing.T, origin string) {
	t.Helper()
	checkout := t.TempDir()
	shell(t, checkout, `git clone --depth 1 --branch "$2" "file://$1" .`, origin, version)
	shell(t, checkout, `
		go list -m all
		go list -deps -test ./internal/test/{dist,rerun,servers}
		make dist PLATFORMS="$(go env GOOS)/$(go env GOARCH)"`)
	assert.Empty(t, shell(t, checkout, "git status --porcelain"))
	assert.Contains(t, shell(t, checkout, "tar -xzf dist/*.tar.gz -C dist; dist/ladder --version"), version)
}

// newService makes a module outside the checkout. The function run runs a script in that module,
// with the variables in exports. The function end empties the module cache.
func newService(t *testing.T, exports, cache string) (run func(script string, arguments ...string) string, end func()) {
	t.Helper()
	service := t.TempDir()
	// Each service has its empty module cache at the same path, so that Go compiles only once.
	require.Contains(t, exports, "GOMODCACHE=$(mktemp -d)")
	exports = strings.Replace(exports, "$(mktemp -d)", "'"+cache+"'", 1)
	run = func(script string, arguments ...string) string {
		return shell(t, service, exports+"\n"+script, arguments...)
	}
	run("go mod init example.com/shop")
	return run, func() { run("go clean -modcache") }
}

// install builds the README's program, a service with timers and the command outside the checkout.
// It returns the checksums of their modules.
func install(t *testing.T, exports, cache string) (sums string) {
	t.Helper()
	for _, found := range regexp.MustCompile(`(\w+)=`).FindAllStringSubmatch(exports, -1) {
		assert.Contains(t, read(t, "CONTRIBUTING.md"), "`"+found[1]+"`")
	}
	user, end := newService(t, exports, cache)
	defer end()

	program := regexp.MustCompile("(?s)```go\n(package main\n.*?)```").FindStringSubmatch(read(t, "README.md"))
	require.NotNil(t, program)
	user(`echo "$1" >main.go`, program[1])
	user("go get " + modulePath + "@" + version + "; go build .; go mod tidy; go mod download; go build .")
	downloaded := user(`cat go.mod go.sum; cd "$GOMODCACHE/cache/download"; find . -name '*.zip' -o -name '*.mod'`)
	assert.NotRegexp(t, "jackc|opentelemetry|watermill@|/watermill/", downloaded, "the root alone needs none of these")
	assert.NotRegexp(t, modulePath+"/[a-z]", user("cat go.mod go.sum"))

	user(`echo "$1" >main.go`, read(t, "examples/timers/main.go"))
	user("go get " + modulePath + "/{timer,ladderotel,ladderui,ladderwatermill}@" + version)
	needed, sums := user("go list -m all"), user("cat go.sum")
	user("go mod tidy; go build .")
	// Our tests start containers. Those who import the library must get nothing of that.
	require.NotRegexp(t, "docker|moby|testcontainers", needed+user(`ls "$GOMODCACHE"/cache/download/*`))

	user(`GOBIN="$PWD" go install ` + modulePath + "/cmd/ladder@" + version)
	assert.Contains(t, user("./ladder --version"), version)
	return sums
}

// upgrade checks that go get of the root alone upgrades the other modules of a service, including
// the command as a tool.
func upgrade(t *testing.T, exports, cache string) {
	t.Helper()
	user, end := newService(t, exports, cache)
	defer end()
	user(`echo "$1" >main.go`, read(t, "examples/timers/main.go"))
	user("go get " + modulePath + "/{timer,ladderotel,ladderui,ladderwatermill}@" + version)
	user("go get -tool " + modulePath + "/cmd/ladder@" + version)

	user("go get " + modulePath + "@" + nextVersion + "; go build .")
	required := user("cat go.mod")
	for _, module := range siblings {
		assert.Contains(t, required, modulePath+"/"+module+" "+nextVersion)
	}
}

// refused checks that the script fails for a reason, and changes nothing.
func refused(t *testing.T, clone, reason string, arguments ...string) {
	t.Helper()
	before := stateOf(t, clone)
	assert.Contains(t, shell(t, clone, `! scripts/release "$@"`, arguments...), reason)
	assert.Equal(t, before, stateOf(t, clone))
}

func stateOf(t *testing.T, repository string) string {
	t.Helper()
	return shell(t, repository, "git show-ref --head; git status --porcelain")
}

// printed returns the lines of the script's output that call a command.
func printed(t *testing.T, output, command string) string {
	t.Helper()
	lines := regexp.MustCompile(`(?m)^ +`+command+` .*$`).FindAllString(output, -1)
	require.NotEmpty(t, lines, output)
	return strings.Join(lines, "\n")
}

// shell runs a script that must succeed, and returns its output.
func shell(t *testing.T, directory, script string, arguments ...string) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "bash", append([]string{"-euo", "pipefail", "-c", script, "bash"}, arguments...)...)
	cmd.Dir = directory
	output, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s\n%s", script, output)
	return strings.TrimSpace(string(output))
}
