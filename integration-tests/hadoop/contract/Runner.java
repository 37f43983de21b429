import java.io.PrintWriter;
import java.util.Arrays;
import org.junit.platform.engine.FilterResult;
import org.junit.platform.engine.TestExecutionResult;
import org.junit.platform.engine.discovery.DiscoverySelectors;
import org.junit.platform.engine.support.descriptor.MethodSource;
import org.junit.platform.launcher.PostDiscoveryFilter;
import org.junit.platform.launcher.TestExecutionListener;
import org.junit.platform.launcher.TestIdentifier;
import org.junit.platform.launcher.core.LauncherDiscoveryRequestBuilder;
import org.junit.platform.launcher.core.LauncherFactory;

/**
 * Runs JUnit classes, and writes the status, name and error of each test to `results.tsv`.
 *
 * <p>The arguments are a regular expression for the `CLASS.METHOD` names to omit, and the classes.
 */
public final class Runner {
    public static void main(String[] arguments) throws Exception {
        PostDiscoveryFilter omit = test ->
                FilterResult.includedIf(!name(TestIdentifier.from(test)).matches(arguments[0]));
        var request = LauncherDiscoveryRequestBuilder.request()
                .selectors(Arrays.stream(arguments).skip(1).map(DiscoverySelectors::selectClass).toList())
                .filters(omit);
        try (var results = new PrintWriter("results.tsv")) {
            LauncherFactory.create().execute(request.build(), new TestExecutionListener() {
                @Override
                public void executionFinished(TestIdentifier test, TestExecutionResult result) {
                    var error = result.getThrowable();
                    if (test.isTest() || error.isPresent()) {
                        String text = error.map(Throwable::toString).orElse("").replaceAll("\\s+", " ");
                        results.printf("%s\t%s\t%s%n", result.getStatus(), name(test), text);
                    }
                }
            });
        }
        System.exit(0);
    }

    private static String name(TestIdentifier test) {
        return test.getSource().orElse(null) instanceof MethodSource method
                ? method.getClassName() + "." + method.getMethodName()
                : test.getDisplayName();
    }
}
