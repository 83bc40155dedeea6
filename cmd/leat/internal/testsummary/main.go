// Command testsummary turns the output of go test -v into that of make test. It leaves out the packages without tests,
// and ends with the number of tests that passed. Unless it gets -v, it shows only each package's result and its failures.
package main

import (
	"bufio"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"os"
	"os/signal"
	"regexp"
	"strings"
)

var (
	// testMarker begins the output of a test, or continues it after that of another.
	testMarker    = regexp.MustCompile(`^=== (?:RUN|PAUSE|CONT|NAME) *(\S*)`)
	testResult    = regexp.MustCompile(`^( *)--- (PASS|FAIL|SKIP): (\S+) \(`)
	packageResult = regexp.MustCompile(`^(ok  |FAIL)\t`)
	withoutTests  = regexp.MustCompile(`^\?\s.*\[no test files\]`)
)

func main() {
	verbose := flag.Bool("v", false, "show the output of all tests")
	flag.Parse()
	signal.Ignore(os.Interrupt) // Ctrl-C ends go test, whose last output is still of interest
	if err := summarize(os.Stdin, os.Stdout, *verbose); err != nil {
		log.Fatal(err)
	}
}

// summarize writes each line as soon as it is known to be wanted.
func summarize(in io.Reader, out io.Writer, verbose bool) error {
	s := summary{verbose: verbose, results: map[string]int{}}
	lines := bufio.NewReader(in)
	for {
		line, err := lines.ReadString('\n')
		if errors.Is(err, io.EOF) {
			_, err = io.WriteString(out, s.end(line))
			return err
		}
		if err != nil {
			return err
		}
		if _, err := io.WriteString(out, s.add(line)); err != nil {
			return err
		}
	}
}

type summary struct {
	verbose       bool
	results       map[string]int // the number of top-level tests, by PASS, FAIL and SKIP
	held          []string       // the current package's lines, which wait for its result
	hasFailedTest bool           // in the current package
}

// add takes a line of go test, and returns what to print now.
func (s *summary) add(line string) string {
	if withoutTests.MatchString(line) {
		return ""
	}
	if result := packageResult.FindStringSubmatch(line); result != nil {
		return s.endPackage(result[1] == "FAIL") + line
	}
	if result := testResult.FindStringSubmatch(line); result != nil && result[1] == "" {
		s.results[result[2]]++
		s.hasFailedTest = s.hasFailedTest || result[2] == "FAIL"
	}
	if s.verbose {
		return line
	}
	s.held = append(s.held, line)
	return ""
}

// endPackage returns the output that explains a package's failure. A package can also fail without a failed test, if it
// does not compile, times out or leaks a goroutine. That counts as one failure.
func (s *summary) endPackage(failed bool) (output string) {
	if failed {
		output = failures(s.held)
	}
	if failed && !s.hasFailedTest {
		s.results["FAIL"]++
	}
	s.held = nil
	s.hasFailedTest = false
	return output
}

// end takes what follows the last newline, and returns the rest of the output.
func (s *summary) end(unfinished string) string {
	rest := failures(s.held)
	if unfinished != "" {
		rest += unfinished + "\n"
	}
	counts := fmt.Sprintf("%d passed, %d failed", s.results["PASS"], s.results["FAIL"])
	if skipped := s.results["SKIP"]; skipped > 0 {
		counts += fmt.Sprintf(", %d skipped", skipped)
	}
	return rest + counts + "\n"
}

// failures returns a package's output without that of the tests which passed or were skipped. The log of each other test
// comes in one piece. What no test has logged, such as a panic, follows.
func failures(lines []string) string {
	var (
		output, unlogged strings.Builder
		current          string
		begun            []string
		logs             = map[string]string{}
	)
	for _, line := range lines {
		marker := testMarker.FindStringSubmatch(line)
		result := testResult.FindStringSubmatch(line)
		switch {
		case marker != nil:
			current = marker[1]
			begun = append(begun, current)
		case result != nil:
			if result[2] == "FAIL" {
				output.WriteString(line + logs[result[3]])
			}
			delete(logs, result[3])
			current = ""
		case current != "" && strings.HasPrefix(line, "    "):
			logs[current] += line
		default:
			unlogged.WriteString(line)
		}
	}
	for _, test := range begun {
		if logs[test] != "" {
			output.WriteString("--- UNFINISHED: " + test + "\n" + logs[test])
			delete(logs, test)
		}
	}
	return output.String() + unlogged.String()
}
