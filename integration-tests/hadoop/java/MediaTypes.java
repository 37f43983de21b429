import org.apache.hadoop.shaded.javax.ws.rs.core.Application;
import org.apache.hadoop.shaded.javax.ws.rs.core.Link;
import org.apache.hadoop.shaded.javax.ws.rs.core.MediaType;
import org.apache.hadoop.shaded.javax.ws.rs.core.Response;
import org.apache.hadoop.shaded.javax.ws.rs.core.UriBuilder;
import org.apache.hadoop.shaded.javax.ws.rs.core.Variant;
import org.apache.hadoop.shaded.javax.ws.rs.ext.RuntimeDelegate;

/**
 * Parses Content-Type headers for the WebHDFS client of Hadoop 3.5. Its shaded jars lack the Jersey class that does
 * this in a full installation, so they fail against HDFS. Doldam needs no such help.
 */
final class MediaTypes extends RuntimeDelegate implements RuntimeDelegate.HeaderDelegate<MediaType> {
    static void install() {
        RuntimeDelegate.setInstance(new MediaTypes());
    }

    @Override
    public MediaType fromString(String header) {
        String[] parts = header.split("[/;]");
        return new MediaType(parts[0].trim(), parts[1].trim());
    }

    @Override
    public String toString(MediaType type) {
        return type.getType() + "/" + type.getSubtype();
    }

    @Override
    @SuppressWarnings("unchecked")
    public <T> HeaderDelegate<T> createHeaderDelegate(Class<T> type) {
        return (HeaderDelegate<T>) this;
    }

    @Override
    public UriBuilder createUriBuilder() {
        throw new UnsupportedOperationException();
    }

    @Override
    public Response.ResponseBuilder createResponseBuilder() {
        throw new UnsupportedOperationException();
    }

    @Override
    public Variant.VariantListBuilder createVariantListBuilder() {
        throw new UnsupportedOperationException();
    }

    @Override
    public <T> T createEndpoint(Application application, Class<T> type) {
        throw new UnsupportedOperationException();
    }

    @Override
    public Link.Builder createLinkBuilder() {
        throw new UnsupportedOperationException();
    }
}
