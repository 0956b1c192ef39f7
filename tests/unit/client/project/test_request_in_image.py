"""What a job asks for on top of the image of the task that submits it."""

from depalma.client.image_packages import with_more_packages
from depalma.client.project.request import request_in_image
from depalma.model.images import Image


def test_the_tasks_version_of_a_package_wins_over_the_projects_default():
    image = Image("example", packages=("Plot_Lib==2",))
    request = request_in_image(image, {"packages": ["plot-lib==1", "six"]}, {"packages": ["gamma"]})
    assert set(with_more_packages(image, request).packages) == {"Plot_Lib==2", "six", "gamma"}
